package upstream

import (
	"bytes"
	"errors"
	"io"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/valyala/fasthttp"
)

const (
	// A watch shares a stream only if its events have used less than half of its group's pace, give or take
	// calmBacklog. After a busy time, it waits for up to busyMemory.
	calmBacklog = 200 * time.Millisecond
	busyMemory  = 30 * time.Second

	// sameHeartbeat is how close the times of two streams' heartbeats are if they are the same one. A watch
	// that joined a stream just after its heartbeat could otherwise miss one, and its client would give up.
	sameHeartbeat = time.Second
)

// errSubscribed means that a watch has left its own stream for a shared one.
var errSubscribed = errors.New("the watch shares a stream")

// A watchGroup counts the watches that one node has accepted for the same keys and credentials. Any two of
// them that are at the same position can go on with the same events.
type watchGroup struct {
	key     groupKey
	members atomic.Int64
	open    *sharedWatch // the one that takes subscribers, if any; guarded by Streams.mu
}

type groupKey struct {
	backend *routing.Backend
	request string
}

// describeWatch returns a text that is the same for two requests only if a node sends them the same events
// from any given position, for as long as it lets them read.
func describeWatch(head *http1.Head) string {
	var b strings.Builder
	path, query, _ := bytes.Cut(head.Target, []byte("?"))
	b.Write(path)
	for arg := range bytes.SplitSeq(query, []byte("&")) {
		if name, _, _ := bytes.Cut(arg, []byte("=")); string(name) != "since" && string(name) != protocol.ArgWait {
			b.WriteByte('&')
			b.Write(arg)
		}
	}

	for _, field := range head.Fields {
		if field.Is(fasthttp.HeaderAuthorization) {
			b.WriteByte('\n')
			b.Write(field.Value)
		}
	}
	return b.String()
}

// joinGroup returns the group for key. The caller must call leaveGroup.
func (all *Streams) joinGroup(key groupKey) *watchGroup {
	all.mu.Lock()
	defer all.mu.Unlock()

	if all.groups == nil {
		all.groups = make(map[groupKey]*watchGroup)
	}
	if all.groups[key] == nil {
		all.groups[key] = &watchGroup{key: key}
	}
	g := all.groups[key]
	g.members.Add(1)
	return g
}

func (all *Streams) leaveGroup(g *watchGroup) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if g.members.Add(-1) == 0 {
		delete(all.groups, g.key)
	}
}

// pause returns the time between rounds that the node would keep if it saw all of the group's watches.
func (g *watchGroup) pause() time.Duration { return protocol.WatchPause(g.members.Load()) }

// A pace tells whether events come faster than they should.
type pace struct{ busyUntil time.Time }

// add counts events that deserve the given pause, and returns the sum of the pauses that are outstanding.
func (p *pace) add(now time.Time, pause time.Duration) (backlog time.Duration) {
	backlog = min(max(p.busyUntil.Sub(now), 0)+pause, busyMemory)
	p.busyUntil = now.Add(backlog)
	return backlog
}

// subscribe tries to move the watch from s, whose response is body, to a stream that it shares with others.
// That may be s itself. It reports whether it has set s.subscriber.
func (r *watchRelay) subscribe(s *stream, g *watchGroup, body io.Reader) bool {
	// Only its own stream can give the client the first heartbeat, which proves that its copy is current.
	isReady := r.events.hasHeartbeat && r.events.held == nil && !r.events.isPassing
	if g.members.Load() < 2 || r.pace.add(time.Now(), 2*g.pause()) > calmBacklog || !isReady {
		return false
	}

	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	if s.cause != nil {
		return false
	}

	if w := g.open; w != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		if n := len(w.subscribers); n > 0 && n < maxSubscribers {
			if bytes.Equal(w.lastID, r.events.lastID) && w.confirmedSince(r.origin(), w.confirmed) < r.events.confirmed+sameHeartbeat {
				s.subscriber = w.add()
			}
			return s.subscriber != nil
		}
	}

	chunks, ok := body.(*http1.ChunkReader)
	if !ok {
		return false
	}
	w := &sharedWatch{
		group: g, conn: s.conn, memory: r.trip.eventMemory(netip.Addr{}), origin: r.origin(), done: make(chan struct{}),
		subscribers: make(map[*subscriber]struct{}), lastID: bytes.Clone(r.events.lastID), confirmed: r.events.confirmed,
	}
	g.open, s.subscriber, r.trip.conn = w, w.add(), nil
	go w.run(new(*chunks), s.backend.Pool) // a copy, since the Trip reuses its reader
	return true
}

// origin returns when the request arrived.
func (r *watchRelay) origin() time.Time { return r.trip.order.Start.Add(-r.trip.order.Elapsed) }

// copyShared forwards what s.subscriber receives. It returns nil unless the client or the node has failed.
func (r *watchRelay) copyShared(s *stream) error {
	sub, w := s.subscriber, s.subscriber.shared
	defer func() {
		if sub.leave() {
			<-w.done
		}
		for p := range sub.queue {
			w.release(p)
		}
	}()

	s.waitingSince.Store(int64(time.Since(s.start)))
	for p := range sub.queue {
		if time.Since(p.published) > maxLag {
			w.release(p)
			r.pace.add(time.Now(), busyMemory)
			return nil
		}

		s.waitingSince.Store(0)
		events := p.events
		if p.heartbeat.event != nil {
			events = p.heartbeat.withTime(max(w.confirmedSince(r.origin(), p.heartbeat.confirmed), r.events.confirmed))
		}

		_, err := r.events.Write(events)
		w.release(p)
		if err != nil {
			return ErrClientStalled
		}
		s.waitingSince.Store(int64(time.Since(s.start)))
	}

	if errors.Is(sub.cause, errUnshareable) {
		r.pace.add(time.Now(), busyMemory)
		return nil
	}
	return sub.cause
}
