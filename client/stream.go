package client

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"time"
)

const eventStreamType = "text/event-stream"

const (
	// minFirstEventLimit and a few round trips are how long a new stream may stay silent. Nodes send the
	// first event immediately, and behind a proxy that buffers, the watch stalls for this long.
	minFirstEventLimit = 500 * time.Millisecond

	// maxSilence is how long a stream may stay silent after that. Heartbeats come every 3 s.
	maxSilence = pollWait + blockingProgressLimit

	// maxUnreadTime is how long a stream may go unread before its events are not worth reading.
	maxUnreadTime = time.Second

	// Leaving a stream costs its connection, so a feed opens at most one per streamInterval. After
	// failures, it polls for four times as long each time, up to maxStreamInterval.
	streamInterval    = time.Second
	maxStreamInterval = time.Minute

	// A heartbeat's time is measured by the server's clock, from the start of the stream. To allow for a
	// clock that runs fast, one part in driftDivisor is taken off, and a stream is replaced after one to
	// two times minStreamLife.
	driftDivisor  = 1000
	minStreamLife = 5 * time.Minute
)

var (
	errStreamEnded = errors.New("the stream ended")
	errStreamLags  = errors.New("the stream lags behind the cluster")
)

// streamPacing decides when a feed may try a stream.
type streamPacing struct {
	due      time.Time
	interval time.Duration // since the last failure
	answered bool          // the last stream delivered an event
	leave    bool          // the open stream must be closed after the current event
}

func (p *streamPacing) isDue() bool { return !time.Now().Before(p.due) }

// ended records the end of a stream that was requested at the given time.
func (p *streamPacing) ended(sent time.Time, failed bool) {
	if time.Since(sent) > maxStreamInterval {
		p.interval = 0
	}

	p.due = sent.Add(streamInterval)
	if failed {
		p.interval = min(4*max(p.interval, streamInterval), maxStreamInterval-2*pollWait)
		p.due = time.Now().Add(p.interval/2 + rand.N(p.interval/2))
	}
}

// stream makes one attempt at a stream, and reads it until it ends. It reports no errors, because the
// next poll runs into any that last, and knows which of them to retry.
func (f *feed) stream(ctx context.Context) {
	c := f.client
	s := eventStream{feed: f, firstEventLimit: min(minFirstEventLimit+4*f.roundTrip, maxSilence)}
	f.streams.answered, f.streams.leave = false, false

	// A node that has no streams treats the request as a long poll.
	r := f.newRequest(pollWait)
	r.onStart = func(w *watchdog) { s.sent, s.watchdog = time.Now(), w }
	r.transport, r.progressLimit = c.transport, s.firstEventLimit
	server := c.rotation.first()
	r.readEvents = func(_ http.Header, body io.Reader) error {
		c.rotation.recordServed(server, false)
		return s.read(ctx, body)
	}

	resp, err := c.attempt(ctx, c.urls[server], r)
	lagged := errors.Is(err, errStreamLags)
	broke := !lagged && !errors.Is(err, errStreamEnded) && !f.streams.leave && !f.stopped && ctx.Err() == nil
	stalled := broke && errors.Is(err, errAttemptTimeout)
	f.streams.ended(s.sent, !f.streams.answered || stalled || lagged)
	if f.streams.leave {
		f.pollsLeft = calmRounds
	}

	switch {
	case broke && f.streams.answered: // which is also how a node says that it has lost touch
		switched := c.rotation.recordFailure(server, stalled, resp.waitingSince)
		if pool, ok := c.transport.(interface{ CloseIdleConnections() }); ok && switched {
			pool.CloseIdleConnections() // whatever broke this connection probably broke those too
		}
	case err == nil:
		if p, err := decodePage(resp); err == nil {
			_ = f.receivePolled(ctx, p, s.sent)
		}
	}
}

// An eventStream is one response with server-sent events. docs/reference/api.md describes them.
type eventStream struct {
	feed            *feed
	watchdog        *watchdog
	firstEventLimit time.Duration
	sent            time.Time // when the request was sent
	confirmed       time.Time // by the request itself, or by the last heartbeat
	expires         time.Time
	pages           pageScanner
}

// read passes the events in body to the feed, and returns the reason why it stopped.
func (s *eventStream) read(ctx context.Context, body io.Reader) error {
	f := s.feed
	s.confirmed, s.expires = s.sent, s.sent.Add(minStreamLife+rand.N(minStreamLife))

	events := bufio.NewScanner(body)
	events.Buffer(make([]byte, 2<<10), math.MaxInt)
	events.Split(splitEvents())
	for !f.stopped && !f.streams.leave && events.Scan() && ctx.Err() == nil {
		if !f.streams.answered {
			s.watchdog.update(func() { s.watchdog.progressLimit = maxSilence })
		}
		if err := s.handle(ctx, events.Bytes()); err != nil {
			return err
		}
	}
	return cmp.Or(events.Err(), errStreamEnded)
}

// splitEvents returns a function that splits a stream at its empty lines, and drops an unfinished event.
func splitEvents() bufio.SplitFunc {
	searched := 0
	return func(data []byte, _ bool) (advance int, event []byte, err error) {
		i := bytes.Index(data[searched:], []byte("\n\n"))
		if i < 0 {
			searched = max(len(data)-1, 0)
			return 0, nil, nil
		}

		end := searched + i
		searched = 0
		return end + 2, data[:end], nil
	}
}

func (s *eventStream) handle(ctx context.Context, event []byte) error {
	var id, name, data []byte
	for line := range bytes.SplitSeq(event, []byte("\n")) {
		switch field, value, _ := bytes.Cut(line, []byte(": ")); string(field) {
		case "id":
			id = value
		case "event":
			name = value
		case "data":
			data = value
		}
	}

	switch {
	case data == nil: // a comment
	case len(id) == 0:
		return unexpectedResponse("no position")
	case name == nil:
		return s.handlePage(ctx, string(id), data)
	case string(name) == "heartbeat":
		return s.handleHeartbeat(ctx, string(id), data)
	}
	return nil
}

func (s *eventStream) handlePage(ctx context.Context, position string, data []byte) error {
	p, ok := s.pages.scan(data)
	if !ok {
		var err error
		if p, err = unmarshalEventPage(data); err != nil {
			return err
		}
	}

	s.feed.streams.answered = true
	s.feed.receive(ctx, round{updates: p.updates, reset: p.reset, position: position, confirmed: s.confirmed}, p.more)
	return nil
}

func (s *eventStream) handleHeartbeat(ctx context.Context, position string, data []byte) error {
	var heartbeat struct {
		ConfirmedMS int64 `json:"confirmed_ms"`
	}
	if err := json.Unmarshal(data, &heartbeat); err != nil {
		return err
	}
	if s.feed.isPartial() {
		return nil // it says nothing about the state that was last delivered
	}

	elapsed := time.Duration(heartbeat.ConfirmedMS) * time.Millisecond
	confirmed := s.sent.Add(elapsed - elapsed/driftDivisor)
	if confirmed.After(time.Now()) || age(confirmed) > pollWait+s.firstEventLimit {
		// Either a clock has jumped, or the events are queueing up on their way, which polls cannot do.
		return errStreamLags
	}

	if confirmed.After(s.confirmed) {
		s.confirmed = confirmed
	}
	s.feed.receive(ctx, round{position: position, confirmed: s.confirmed}, false)
	if time.Now().After(s.expires) {
		return errStreamEnded
	}
	return nil
}
