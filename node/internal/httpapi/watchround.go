package httpapi

import (
	"net/netip"
	"sync/atomic"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

const (
	// eventBytes limits the keys and values in a watch's page, unless it has only one. Small events are easy
	// for a balancer to hold, and need no more round trips than large ones.
	eventBytes = 64 << 10

	// maxRoundBytes limits how much is read from one state. The rest comes from later ones.
	maxRoundBytes = 16 << 20
)

// A round holds the encoded events that take a copy to one state, or as many of them as there was memory
// for. Keeping that state instead would let a slow client pin any amount of overwritten data.
type round struct {
	events [][]byte
	to     progress
	index  uint64 // of the state

	api      *API
	payer    netip.Addr // the client whose watch read it
	size     int
	reserved int
	users    atomic.Int64
}

// readRound reads the changes that the client has yet to get. It returns nil if there is no memory for the
// first page.
func (w *watch) readRound() *round {
	r := (&round{api: w.api, payer: w.client, to: w.at}).retain()
	view := w.state.View()
	scan := w.feed.scan

	for {
		changes, err := view.Changes(scan, r.to.since, eventBytes)
		if err != nil { // a browser would give up after an error response, so start over within the stream
			r.to.since = kv.Position{}
			continue
		}

		format := pageFormat{includeFound: true, keysOnly: scan.KeysOnly, more: changes.More}
		format.since, format.isReset = w.feed.positionText(changes.Since), r.to.since == kv.Position{}
		if !r.add(&changes.Page, format) {
			break
		}

		r.to = progress{since: changes.Since, seen: changes.Summary, isConsistent: !changes.More}
		r.index = changes.Index
		if !changes.More || r.size >= maxRoundBytes {
			break
		}
	}

	if len(r.events) == 0 {
		return nil
	}
	return r
}

// add appends an event for page, and reports whether there was memory for it.
func (r *round) add(page *engine.Page, format pageFormat) bool {
	const framing = len(protocol.EventID + "\ndata: \n")
	size, _ := format.measure(page, maxRoundBytes)
	size += framing + 2*len(format.since) + maxPageFieldBytes
	if r.size+size > LargeBodyBytes && !r.reserve(size) {
		return false
	}

	event := append(make([]byte, 0, size), protocol.EventID...)
	event = append(event, format.since...)
	event = append(event, "\ndata: "...)
	event = append(appendJSONPage(event, page, format), '\n')
	r.events = append(r.events, event)
	r.size += size
	return true
}

// reserve takes memory from the server's budget for large bodies. Watches can use half of it, which leaves
// room for writes. Pages other than a round's first can use a quarter, so that slow clients with long rounds
// leave room for every watch's next page.
func (r *round) reserve(size int) bool {
	a := r.api
	limit := a.limits.MemoryBytes / 4
	if len(r.events) == 0 {
		size = min(size, limit) // any single value must fit; see reserveValue
		limit *= 2
	}

	if !a.feeds.memory.TryAcquire(r.payer, int64(size), int64(limit)) {
		return false
	}
	if !a.server.Reserve(r.payer, size) {
		a.feeds.memory.Release(r.payer, int64(size))
		return false
	}
	r.reserved += size
	return true
}

func (r *round) retain() *round {
	r.users.Add(1)
	return r
}

func (r *round) release() {
	if r.users.Add(-1) == 0 && r.reserved > 0 {
		r.api.feeds.memory.Release(r.payer, int64(r.reserved))
		r.api.server.Release(r.payer, r.reserved)
	}
}
