package upstream

import (
	"bytes"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
)

const (
	// maxHeldEvent is the size of the largest event that an eventWriter holds. It is enough for a value of the
	// default maximum size with every byte escaped.
	maxHeldEvent = 8 << 20

	// freeEventBytes is how much it holds without a reservation, which is enough for any event's ID.
	freeEventBytes = 16 << 10
)

const eventEnd = "\n\n"

var eventBufferPool = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// A budget limits the memory that events take.
type budget interface {
	reserve(bytes int) bool
	release(bytes int)
}

// An eventWriter passes on only whole events of a watch, so that another node's stream can follow at any time.
// An event that it has no room for is passed on as it arrives.
type eventWriter struct {
	out    io.Writer
	memory budget

	lastID    []byte // of the last event that out has received, or is receiving if isPassing
	sent      int64
	isPassing bool // out has received part of an event
	lastByte  byte // that out has received

	hasHeartbeat bool
	confirmed    time.Duration // by the heartbeats that out has received

	held     *bytes.Buffer // the start of the next event; nil if there is none
	reserved int
}

// Write implements io.Writer.
func (w *eventWriter) Write(p []byte) (int, error) {
	rest, err := w.finishPassing(p)
	if err != nil || len(rest) == 0 {
		return len(p), err
	}

	searched := 0
	if w.held != nil {
		searched = w.held.Len() - 1 // the event's end may straddle two writes
		w.held.Write(rest)
		rest = w.held.Bytes()
	}

	last, end := findEvents(rest, searched)
	if end > 0 {
		w.noteID(rest[last:])
		w.noteHeartbeats(rest[:end])
		if err := w.send(rest[:end]); err != nil {
			return 0, err
		}
	}
	return len(p), w.hold(rest, end)
}

// findEvents returns where the last whole event in p starts and ends, or zeros if there is none. No event's
// final newlines come before searched.
func findEvents(p []byte, searched int) (last, end int) {
	for {
		i := bytes.Index(p[searched:], []byte(eventEnd))
		if i < 0 {
			return last, end
		}
		searched += i + len(eventEnd)
		last, end = end, searched
	}
}

// finishPassing sends the part of p that belongs to an event that is being passed on, and returns the rest.
func (w *eventWriter) finishPassing(p []byte) (rest []byte, err error) {
	if !w.isPassing || len(p) == 0 {
		return p, nil
	}

	end := len(p)
	if w.lastByte == '\n' && p[0] == '\n' {
		end, w.isPassing = 1, false
	} else if i := bytes.Index(p, []byte(eventEnd)); i >= 0 {
		end, w.isPassing = i+len(eventEnd), false
	}
	return p[end:], w.send(p[:end])
}

// hold keeps p[start:] until the rest of its event arrives. If something is held already, p is all of it.
func (w *eventWriter) hold(p []byte, start int) error {
	unfinished := p[start:]
	needed := max(0, len(unfinished)-freeEventBytes) - w.reserved
	switch {
	case len(unfinished) == 0:
		w.dropUnfinished()
		return nil
	case needed > 0 && (len(unfinished) > maxHeldEvent || !w.memory.reserve(needed)):
		defer w.dropUnfinished()
		w.isPassing = true
		w.noteID(unfinished)
		return w.send(unfinished)
	case needed < 0:
		w.memory.release(-needed)
	}
	w.reserved += needed

	if w.held == nil {
		w.held = eventBufferPool.Get().(*bytes.Buffer)
		w.held.Write(unfinished)
	} else {
		w.held.Next(start)
	}
	return nil
}

// dropUnfinished discards what is held.
func (w *eventWriter) dropUnfinished() {
	if w.reserved > 0 {
		w.memory.release(w.reserved)
		w.reserved = 0
	}
	if w.held != nil {
		w.held.Reset()
		eventBufferPool.Put(w.held)
		w.held = nil
	}
}

// eventID returns the ID of the event that p starts with, if it has one that fits in a header.
func eventID(p []byte) (id []byte, ok bool) {
	line, _, _ := bytes.Cut(p, []byte("\n"))
	id, ok = bytes.CutPrefix(line, []byte(protocol.EventID))
	return id, ok && len(id) < freeEventBytes && !bytes.ContainsFunc(id, http1.IsControl)
}

func (w *eventWriter) noteID(p []byte) {
	if id, ok := eventID(p); ok {
		w.lastID = append(w.lastID[:0], id...)
	}
}

func (w *eventWriter) noteHeartbeats(events []byte) {
	for len(events) > 0 {
		var beat heartbeat
		if _, beat, events = cutHeartbeat(events); beat.event != nil {
			w.hasHeartbeat, w.confirmed = true, max(w.confirmed, beat.confirmed)
		}
	}
}

// send writes p in parts, because the server copies each one until the client has read it.
func (w *eventWriter) send(p []byte) error {
	for part := range slices.Chunk(p, len(copyBuffer{})) {
		n, err := w.out.Write(part)
		w.sent += int64(n)
		if err != nil {
			return err
		}
		w.lastByte = part[len(part)-1]
	}
	return nil
}
