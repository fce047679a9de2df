package upstream

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/lb/internal/pool"
)

const (
	// maxSubscribers limits how many watches resume at once when a shared stream ends.
	maxSubscribers = 128

	// maxQueued is how many parcels a subscriber can fall behind before it is dropped.
	maxQueued = 64

	// maxLag is how long a parcel can wait for a subscriber. A later one leaves, so that a node can skip
	// states for it, or refuse a token that has been revoked meanwhile.
	maxLag = 2 * time.Second

	// maxBacklog is how far a shared stream can get ahead of its group's pace.
	maxBacklog = 2 * time.Second
)

// errUnshareable drops a subscriber through no fault of the node.
var errUnshareable = errors.New("the events are too large or too frequent to share")

// A sharedWatch reads one node's stream for several watches, and never waits for any of them. When it ends,
// each of them resumes by itself. See "Watches" in docs/internals/balancer.md.
type sharedWatch struct {
	group  *watchGroup
	conn   *pool.Conn
	memory budget
	origin time.Time     // from which the stream's heartbeats count
	done   chan struct{} // closed when the connection has been dropped

	mu          sync.Mutex
	subscribers map[*subscriber]struct{} // empty once the stream is ending
	lastID      []byte
	confirmed   time.Duration // by the last heartbeat
}

// A subscriber is a watch's place in a sharedWatch.
type subscriber struct {
	shared *sharedWatch
	queue  chan *parcel // closed when the subscriber is dropped
	cause  error        // why it was dropped; nil if the node completed its response
}

// A parcel holds pages or one heartbeat. Its memory stays reserved until each of its users has released it.
type parcel struct {
	events    []byte
	heartbeat heartbeat // the same, if it is one
	published time.Time
	users     atomic.Int64
}

// add returns a new subscriber. w.mu must be held.
func (w *sharedWatch) add() *subscriber {
	sub := &subscriber{shared: w, queue: make(chan *parcel, maxQueued)}
	w.subscribers[sub] = struct{}{}
	return sub
}

// drop sends sub nothing further, and ends the stream if nobody is left. w.mu must be held.
func (w *sharedWatch) drop(sub *subscriber, cause error) {
	if _, ok := w.subscribers[sub]; !ok {
		return
	}
	delete(w.subscribers, sub)
	sub.cause = cause
	close(sub.queue)

	if len(w.subscribers) == 0 {
		_ = w.conn.Close()
	}
}

// leave drops sub, and reports whether the stream is ending.
func (sub *subscriber) leave() (isEnding bool) {
	w := sub.shared
	w.mu.Lock()
	defer w.mu.Unlock()
	w.drop(sub, nil)
	return len(w.subscribers) == 0
}

// run passes the events in body to the subscribers, until the stream ends or the last of them leaves.
func (w *sharedWatch) run(body io.Reader, from *pool.Pool) {
	defer close(w.done)
	err := w.copy(body)
	from.Drop(w.conn)

	w.mu.Lock()
	defer w.mu.Unlock()
	for sub := range w.subscribers {
		w.drop(sub, err)
	}
}

func (w *sharedWatch) copy(body io.Reader) error {
	var whole eventCollector
	events := eventWriter{out: &whole, memory: w.memory}
	defer events.dropUnfinished()

	var pace pace
	return readWatch(w.conn, body, w.conn.Await, func(b batch, _ bool) error {
		_ = b.writeTo(&events) // an eventCollector never fails
		if events.isPassing {
			return errUnshareable
		}
		if len(whole) == 0 {
			return nil
		}

		// The node sees a single watch here, and so it neither pauses nor skips states for the others' sake.
		start, pause := time.Now(), w.group.pause()
		if pace.add(start, time.Duration(bytes.Count(whole, []byte(eventEnd)))*pause) > maxBacklog {
			return errUnshareable
		}

		err := w.publishAll(whole)
		whole = nil
		if b.n < bulkBytes && pause >= time.Millisecond {
			time.Sleep(pause - time.Since(start))
		}
		return err
	})
}

// An eventCollector keeps what is written to it.
type eventCollector []byte

// Write implements io.Writer.
func (c *eventCollector) Write(p []byte) (int, error) {
	*c = append(*c, p...)
	return len(p), nil
}

// publishAll gives each heartbeat among the events a parcel of its own, since it differs for each subscriber.
func (w *sharedWatch) publishAll(events []byte) error {
	for len(events) > 0 {
		pages, beat, rest := cutHeartbeat(events)
		if err := w.publish(pages, heartbeat{}); err != nil {
			return err
		}
		if err := w.publish(beat.event, beat); err != nil {
			return err
		}
		events = rest
	}
	return nil
}

func (w *sharedWatch) publish(events []byte, beat heartbeat) error {
	if len(events) == 0 {
		return nil
	}
	last, _ := findEvents(events, 0)
	id, ok := eventID(events[last:])
	if !ok || !w.memory.reserve(len(events)) {
		return errUnshareable
	}

	p := &parcel{events: events, heartbeat: beat, published: time.Now()}
	p.users.Add(1)
	defer w.release(p)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastID = append(w.lastID[:0], id...)
	w.confirmed = max(w.confirmed, beat.confirmed)
	for sub := range w.subscribers {
		if len(sub.queue) == maxQueued {
			w.drop(sub, errUnshareable)
			continue
		}
		p.users.Add(1)
		sub.queue <- p
	}
	return nil
}

func (w *sharedWatch) release(p *parcel) {
	if p.users.Add(-1) == 0 {
		w.memory.release(len(p.events))
	}
}

// confirmedSince converts the time in one of the stream's heartbeats for a request that arrived at origin.
// A client allows for the drift of the node's clock only since its own request, so the rest is taken off here.
func (w *sharedWatch) confirmedSince(origin time.Time, confirmed time.Duration) time.Duration {
	const driftDivisor = 1000
	later := origin.Sub(w.origin)
	return confirmed - later - max(later, 0)/driftDivisor
}
