package client_test

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
)

// A fakeFeed is a cluster in virtual time that serves polls and streams. Each write sets the keys a and b
// to its number, which is also the position. A stream sends the two keys in separate pages.
type fakeFeed struct {
	mu sync.Mutex
	feedFaults
	written        []time.Time // when each write was acknowledged, starting with the initial state
	changed        chan struct{}
	polls, streams int
}

type feedFaults struct {
	lag          time.Duration // how long each response or event is on its way
	noStreams    bool          // answer like a node that only knows polls
	buffered     bool          // hold streams like a proxy that waits for the whole response
	endlessPolls bool          // never let polls finish a round
	down         bool          // refuse requests, and break streams at their next event
	valueBytes   int
}

func newFakeFeed(t *testing.T, faults feedFaults) (*fakeFeed, *client.Client) {
	f := &fakeFeed{feedFaults: faults, written: []time.Time{time.Now()}, changed: make(chan struct{})}
	return f, fakeClient(t, 0, f.roundTrip)
}

func (f *fakeFeed) setFaults(faults feedFaults) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.feedFaults = faults
}

func (f *fakeFeed) write() (number int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.written = append(f.written, time.Now())
	close(f.changed)
	f.changed = make(chan struct{})
	return len(f.written)
}

// keepWriting writes at the given interval until the test ends.
func (f *fakeFeed) keepWriting(t *testing.T, interval time.Duration) {
	go func() {
		for pause(t.Context(), interval) {
			f.write()
		}
	}()
}

// lastWriteBefore returns the number of the last write that was acknowledged before t.
func (f *fakeFeed) lastWriteBefore(t time.Time) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, _ := slices.BinarySearchFunc(f.written, t, time.Time.Compare)
	return n
}

func (f *fakeFeed) requests() (polls, streams int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.polls, f.streams
}

func (f *fakeFeed) current() (number int, changed <-chan struct{}, faults feedFaults) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.written), f.changed, f.feedFaults
}

func (f *fakeFeed) roundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodPut {
		time.Sleep(time.Microsecond)
		f.write()
		time.Sleep(time.Microsecond)
		return respond(http.StatusOK, "{}")
	}

	wantsStream := strings.HasPrefix(r.Header.Get("Accept"), "text/event-stream")
	f.mu.Lock()
	if wantsStream {
		f.streams++
	} else {
		f.polls++
	}
	f.mu.Unlock()

	since, _ := strconv.Atoi(r.URL.Query().Get("since"))
	number, changed, faults := f.current()
	switch {
	case faults.down:
		return respond(http.StatusServiceUnavailable, "")
	case wantsStream && faults.buffered:
		return hangForever(r)
	case wantsStream && !faults.noStreams:
		return eventResponse(r, func(w io.Writer) { f.stream(r.Context(), w, since) })
	case faults.endlessPolls:
		return respondAfter(r, faults.lag, faults.page(since, number, true, "a"))
	}

	if wait, _ := time.ParseDuration(r.URL.Query().Get("wait")); number == since {
		select {
		case <-changed:
		case <-time.After(wait):
		case <-r.Context().Done():
		}
		number, _, _ = f.current()
	}
	if number == since {
		return respondAfter(r, faults.lag, faults.page(since, number, false))
	}
	return respondAfter(r, faults.lag, faults.page(number, number, false, "a", "b"))
}

func (faults feedFaults) page(position, number int, more bool, keys ...string) string {
	var items []string
	for _, key := range keys {
		items = append(items, fmt.Sprintf(`{"key":%q,"value":"%*d","etag":"%d"}`, key, faults.valueBytes, number, number))
	}
	return fmt.Sprintf(`{"items":[%s],"since":"%d","more":%t}`, strings.Join(items, ","), position, more)
}

// stream sends every state after since. Events queue up on their way, as in a socket's buffers.
func (f *fakeFeed) stream(ctx context.Context, w io.Writer, since int) {
	type packet struct {
		arrival time.Time
		text    string
	}
	queue := make(chan packet, 10_000)

	go func() {
		defer close(queue)
		start, heartbeat := time.Now(), time.Now()
		for first := true; ctx.Err() == nil; first = false {
			number, changed, faults := f.current()
			send := func(text string) { queue <- packet{time.Now().Add(faults.lag), text} }
			if number != since {
				send(pageEvent(since, faults.page(since, number, true, "a")))
				if faults.down {
					return
				}
				send(pageEvent(number, faults.page(number, number, false, "b")))
			} else if first {
				send(pageEvent(number, faults.page(number, number, false)))
			}
			since = number

			if !time.Now().Before(heartbeat) {
				send(heartbeatEvent(number, time.Since(start)))
				heartbeat = time.Now().Add(3 * time.Second)
			}
			select {
			case <-changed:
			case <-time.After(time.Until(heartbeat)):
			case <-ctx.Done():
			}
		}
	}()

	for p := range queue {
		if pause(ctx, time.Until(p.arrival)) {
			_, _ = io.WriteString(w, p.text)
		}
	}
}

func pageEvent(position int, page string) string {
	return fmt.Sprintf("id: %d\ndata: %s\n\n", position, page)
}

func heartbeatEvent(position int, confirmed time.Duration) string {
	return fmt.Sprintf("id: %d\nevent: heartbeat\ndata: {\"confirmed_ms\":%d}\n\n", position, confirmed.Milliseconds())
}

// eventResponse responds with the stream that send writes.
func eventResponse(r *http.Request, send func(io.Writer)) (*http.Response, error) {
	body, w := io.Pipe()
	context.AfterFunc(r.Context(), func() { w.CloseWithError(r.Context().Err()) })
	go func() {
		send(w)
		w.CloseWithError(r.Context().Err())
	}()
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {"text/event-stream"}}, Body: body}, nil
}

// pause waits for d, and returns false if ctx is done.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// writeNumber returns the write that a copy of a fakeFeed shows, and checks that it shows only one.
func writeNumber(t *testing.T, items map[string]client.Item) int {
	t.Helper()
	if items["a"].Value != items["b"].Value {
		t.Errorf("the copy mixes two states: %v", slices.Collect(maps.Values(items)))
	}
	return int(items["a"].ETag)
}
