package lb_test

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/harness"
)

func heartbeatEvent(id string, confirmedMS int64) string {
	return fmt.Sprintf("id: %s\nevent: heartbeat\ndata: {\"confirmed_ms\":%d}\n\n", id, confirmedMS)
}

// A watcher is a client's watch and the request that a fake node got for it.
type watcher struct {
	*harness.Watch
	watchRequest
}

func (w *watchTest) open(path string, headers ...string) watcher {
	w.t.Helper()
	started := make(chan watchRequest, 1)
	go func() {
		r := <-w.requests
		r.startStream()
		started <- r
	}()
	return watcher{harness.OpenWatch(w.t, w.bal.url(path), headers...), <-started}
}

// confirm sends a heartbeat on the watcher's own stream, and waits until the client has it.
func (w watcher) confirm(id string) {
	w.t.Helper()
	w.send(heartbeatEvent(id, 0))
	w.Heartbeat()
}

func (w watcher) wantPage(want string) {
	w.t.Helper()
	if got := w.Page().String(); got != want {
		w.t.Fatalf("page = %.100q, want %.100q", got, want)
	}
}

func (r watchRequest) wantClosed() {
	r.t.Helper()
	_ = r.conn.SetReadDeadline(time.Now().Add(harness.WaitTimeout))
	if _, err := r.conn.Read(make([]byte, 1)); err != io.EOF {
		r.t.Fatalf("read from the balancer: %v, want it to close the connection", err)
	}
}

// startSharedWatch returns two watchers at position "a" that both follow the source's stream.
func startSharedWatch(t *testing.T) (w *watchTest, source, other watcher) {
	w = startWatchTest(t, nil, "Authorization: Bearer one")
	source, other = watcher{w.client, w.first}, w.open("/kv?prefix=p&since=0&wait=3s", "Authorization: Bearer one")
	other.send(watchEvent("0", "1"))
	other.wantPage("0=1")
	source.confirm("a")
	source.confirm("a") // by now, the stream is shared
	other.confirm("a")
	other.wantClosed()
	return w, source, other
}

func TestIdenticalWatchesShareAStream(t *testing.T) {
	t.Parallel()
	w, source, other := startSharedWatch(t)

	large := strings.Repeat("x", 200_000)
	source.send(watchEvent("b", "1") + heartbeatEvent("b", 0) + watchEvent("c", large))
	for _, each := range []watcher{source, other} {
		each.wantPage("b=1")
		each.Heartbeat()
		each.wantPage("c=" + large)
	}

	// The stream outlives the client that opened it, but not the last one.
	source.Response.Body.Close()
	eventually(t, "the first request to finish", func() bool { return w.bal.Status().Requests.InFlight == 1 })
	source.send(watchEvent("d", "2"))
	other.wantPage("d=2")

	other.Response.Body.Close()
	source.wantClosed()
	eventually(t, "the memory to be released", func() bool { return w.bal.Status().Requests.BufferedBytes == 0 })
}

func TestWatchesShareNoStreamUnlessTheyAreIdentical(t *testing.T) {
	t.Parallel()
	const token = "Authorization: Bearer one"
	for name, c := range map[string]struct{ path, header, sent string }{
		"prefix":           {"/kv?prefix=q", token, heartbeatEvent("a", 0)},
		"keys only":        {"/kv?prefix=p&keys_only=true", token, heartbeatEvent("a", 0)},
		"token":            {"/kv?prefix=p", "Authorization: Bearer two", heartbeatEvent("a", 0)},
		"no token":         {"/kv?prefix=p", "X-Other: 1", heartbeatEvent("a", 0)},
		"position":         {"/kv?prefix=p", token, heartbeatEvent("z", 0)},
		"no heartbeat yet": {"/kv?prefix=p", token, watchEvent("a", "")},
		"half an event":    {"/kv?prefix=p", token, heartbeatEvent("a", 0) + ":\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, source, _ := startSharedWatch(t)
			different := w.open(c.path, c.header)
			different.send(c.sent)
			if _, err := different.Next(); err != nil {
				t.Fatal(err)
			}

			different.send(watchEvent("own", "1"))
			source.send(watchEvent("shared", "1"))
			different.wantPage("own=1")
		})
	}
}

func TestWatchDoesNotSkipAHeartbeatToShareAStream(t *testing.T) {
	t.Parallel()
	w, source, _ := startSharedWatch(t)
	late := w.open("/kv?prefix=p", "Authorization: Bearer one")
	source.send(heartbeatEvent("a", time.Hour.Milliseconds()))
	source.Heartbeat()

	late.confirm("a")
	late.send(heartbeatEvent("a", 7))
	wantEqual(t, "confirmed_ms", late.Heartbeat().ConfirmedMS, 7)
}

func TestSharedHeartbeatsCountFromEachRequest(t *testing.T) {
	t.Parallel()
	start := time.Now()
	w, source, _ := startSharedWatch(t)
	sourceArrived := time.Now()

	const gap = 50 * time.Millisecond
	eventually(t, "some time to pass", func() bool { return time.Since(sourceArrived) > gap })
	late := w.open("/kv?prefix=p", "Authorization: Bearer one")
	maxGap := time.Since(start)
	late.confirm("a")
	late.wantClosed()

	source.send(heartbeatEvent("a", 1) + heartbeatEvent("a", 100_000))
	wantEqual(t, "a time before the request", late.Heartbeat().ConfirmedMS, 0)
	if got := 100_000*time.Millisecond - time.Duration(late.Heartbeat().ConfirmedMS)*time.Millisecond; got < gap || got > 2*maxGap {
		t.Errorf("the later request's heartbeat is less by %v, want %v to %v", got, gap, maxGap)
	}
	source.Heartbeat()
	wantEqual(t, "the source's time", source.Heartbeat().ConfirmedMS, 100_000)
}

// This is how a revoked token ends a watch.
func TestNodesJudgeEachWatchAgainWhenASharedStreamEnds(t *testing.T) {
	t.Parallel()
	w, source, other := startSharedWatch(t)
	source.send(watchEvent("b", "1") + "id: c\ndata: {")
	source.wantPage("b=1")
	other.wantPage("b=1")
	source.conn.Close()

	for range 2 {
		r := w.next()
		wantEqual(t, "position", r.get(protocol.HeaderLastEventID), "b")
		wantEqual(t, "token", r.get("Authorization"), "Bearer one")
		r.respond(401, "{}")
	}
	if _, err := other.End(); err != io.ErrUnexpectedEOF {
		t.Errorf("the other response ended with %v, want it to be cut off", err)
	}
	w.wantAborted()
}

func TestSlowWatchLeavesASharedStreamWithoutAGap(t *testing.T) {
	t.Parallel()
	w, source, slow := startSharedWatch(t)

	// That is more than the sockets and the queue hold.
	const events = 300
	value := strings.Repeat("x", 60_000)
	for i := range events {
		source.send(watchEvent(strconv.Itoa(i), value))
		source.wantPage(fmt.Sprint(i, "=", value))
	}

	go func() {
		r := <-w.requests
		r.startStream()
		r.send(watchEvent("resumed", r.get(protocol.HeaderLastEventID)))
	}()
	for i := range events {
		if item := slow.Page().Items[0]; item.Key != strconv.Itoa(i) {
			wantEqual(t, "the page after the queued ones", item.Key+" from "+item.Value, fmt.Sprint("resumed from ", i-1))
			return
		}
	}
	t.Error("the balancer kept every event for the slow client")
}

// A node would skip states for that many watches, and the balancer cannot.
func TestBusyWatchesGetTheirOwnStreams(t *testing.T) {
	t.Parallel()
	w, source, other := startSharedWatch(t)
	go func() { _, _ = io.Copy(io.Discard, source.Response.Body) }()
	go func() { _, _ = io.Copy(io.Discard, other.Response.Body) }()
	go func() {
		burst := strings.Repeat(watchEvent("b", ""), 1000)
		for range 1000 {
			if _, err := fmt.Fprintf(source.conn, "%x\r\n%s\r\n", len(burst), burst); err != nil {
				return
			}
		}
		source.keepTalking()
	}()

	w.next().respond(401, "{}")
	w.next().respond(401, "{}")
}
