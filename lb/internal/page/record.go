package page

import (
	"slices"
	"time"

	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
)

const (
	maxSamples = 300 // five minutes
	maxEvents  = 50
	maxSlow    = 20
	maxText    = 200 // bytes
)

// state is what the page shows of one moment. Times are Unix times in milliseconds, and durations
// are milliseconds.
type state struct {
	At       int64   `json:"at"`
	Kind     string  `json:"kind"`   // of the service, as in /status
	Leader   string  `json:"leader"` // the node that takes writes; empty: there is none
	Term     uint64  `json:"term"`
	Since    int64   `json:"since"` // when the last leader began to take writes; 0: there was none
	Gap      float64 `json:"gap"`   // how long no node took writes before that
	Draining bool    `json:"draining"`
	Waiting  int64   `json:"waiting"` // requests, or TCP connections, that wait for a backend
	Voters   int     `json:"voters"`  // zero if no node has reported the membership
	Nodes    []node  `json:"nodes"`
	Events   []event `json:"events,omitempty"` // since the last state
	Sample   *sample `json:"sample,omitempty"` // nil if this is between two samples
	// Slow has the slowest requests of the sample. Unlike all other durations, theirs are
	// nanoseconds.
	Slow []traffic.Record `json:"slow,omitempty"`
}

// node is one backend.
type node struct {
	backend *routing.Backend // identifies the node: its name changes with its first report

	Name     string `json:"name"`
	Role     string `json:"role"`
	Leads    bool   `json:"leads"`
	State    string `json:"state"`
	Reason   string `json:"reason,omitempty"`
	Applied  uint64 `json:"applied"`
	Requests uint64 `json:"requests"` // since the start of the balancer
	Streams  int64  `json:"streams"`  // open TCP connections of clients
}

// sample has the operations of about a second, or the new TCP connections: those to replicas are
// Reads, those to the primary are Writes, and those that got no backend are Errors. Durations are
// milliseconds.
type sample struct {
	At           int64   `json:"at"` // the end
	Span         int64   `json:"span"`
	Reads        uint64  `json:"reads"`
	Writes       uint64  `json:"writes"`
	Errors       uint64  `json:"errors"` // responses with status 5xx
	SlowestRead  float64 `json:"slowest_read"`
	SlowestWrite float64 `json:"slowest_write"`
	Held         uint64  `json:"held"`    // requests or TCP connections that waited for a backend
	Replays      uint64  `json:"replays"` // further attempts of writes in doubt
}

// event is a change of the cluster.
type event struct {
	At   int64  `json:"at"`
	Kind string `json:"kind"`           // leader, down, up, joined or left
	Node string `json:"node,omitempty"` // the node that has changed; for kind leader, the new leader
	// For kind leader: the previous leader, the new term, and how long no node took writes.
	From   string  `json:"from,omitempty"`
	Term   uint64  `json:"term,omitempty"`
	Gap    float64 `json:"gap,omitempty"`
	Reason string  `json:"reason,omitempty"`
}

// counters has the balancer's counters at one moment.
type counters struct {
	at            time.Time
	operations    [2]uint64        // by class
	slowest       [2]time.Duration // since the last counters
	slow          [2]*traffic.Record
	errors        uint64
	held, replays uint64
}

// record is the history of the last minutes.
type record struct {
	before     counters        // at the last sample
	lastLeader string          // the last leader
	up         map[string]bool // for nodes that have been up: false if the node is down
	samples    []sample
	events     []event
	slow       []traffic.Record
}

// sample returns and keeps what was counted since the last sample.
func (r *record) sample(now counters) *sample {
	before := r.before
	r.before = now
	s := sample{
		At:           now.at.UnixMilli(),
		Span:         now.at.Sub(before.at).Milliseconds(),
		Reads:        now.operations[policy.Read] - before.operations[policy.Read],
		Writes:       now.operations[policy.Write] - before.operations[policy.Write],
		Errors:       now.errors - before.errors,
		Held:         now.held - before.held,
		Replays:      now.replays - before.replays,
		SlowestRead:  milliseconds(now.slowest[policy.Read]),
		SlowestWrite: milliseconds(now.slowest[policy.Write]),
	}
	r.samples = keep(r.samples, s, maxSamples)
	return &s
}

// slowest returns and keeps the slowest requests of a sample.
func (r *record) slowest(now counters) (out []traffic.Record) {
	for _, s := range now.slow {
		if s != nil {
			s.Trace = shorten(s.Trace)
			s.Path = shorten(s.Path)
			out = append(out, *s)
			r.slow = keep(r.slow, *s, maxSlow)
		}
	}
	return out
}

// shorten returns the beginning of a client's text, which can be very long. The access log has the
// whole text.
func shorten(text string) string {
	if len(text) <= maxText {
		return text
	}
	return text[:maxText] + "…"
}

// compare returns and keeps the events between two states.
func (r *record) compare(before, now state) (out []event) {
	missing := make(map[string]bool) // nodes of before that have not been found in now
	for _, n := range before.Nodes {
		name := n.Name
		if i := slices.IndexFunc(now.Nodes, func(o node) bool { return o.backend != nil && o.backend == n.backend }); i >= 0 {
			name = now.Nodes[i].Name
		}
		missing[name] = true
	}
	for _, n := range now.Nodes {
		isKnown := missing[n.Name]
		delete(missing, n.Name)
		wasUp, wasEverUp := r.up[n.Name]
		switch {
		case !isKnown && before.At > 0:
			out = append(out, event{Kind: "joined", Node: n.Name})
		case n.State == string(routing.StateDown) && wasUp:
			r.up[n.Name] = false
			out = append(out, event{Kind: "down", Node: n.Name, Reason: n.Reason})
		case n.State == string(routing.StateUp) && !wasUp:
			r.up[n.Name] = true
			if wasEverUp {
				out = append(out, event{Kind: "up", Node: n.Name})
			}
		}
	}
	for _, n := range before.Nodes {
		if missing[n.Name] {
			out = append(out, event{Kind: "left", Node: n.Name})
			delete(r.up, n.Name)
		}
	}
	if now.Since != before.Since {
		e := event{Kind: "leader", Node: now.Leader, From: r.lastLeader, Term: now.Term}
		if r.lastLeader != "" {
			e.Gap = now.Gap
		}
		out = append(out, e)
	}
	if now.Leader != "" {
		r.lastLeader = now.Leader
	}
	for i := range out {
		out[i].At = now.At
		r.events = keep(r.events, out[i], maxEvents)
	}
	return out
}

// keep appends item. If the list then has more than limit elements, keep removes the oldest one.
func keep[T any](list []T, item T, limit int) []T {
	if len(list) == limit {
		list = slices.Delete(list, 0, 1)
	}
	return append(list, item)
}

// milliseconds returns d in milliseconds, with two decimals.
func milliseconds(d time.Duration) float64 {
	return float64(d.Round(10*time.Microsecond)) / float64(time.Millisecond)
}
