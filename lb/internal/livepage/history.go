package livepage

import (
	"slices"
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
)

const (
	maxSamples   = 300 // five minutes
	maxEvents    = 50
	maxSlow      = 20
	maxTextBytes = 200
)

// state is a snapshot of what the page displays. Times are in Unix milliseconds and durations are
// in milliseconds.
type state struct {
	At       int64   `json:"at"`
	Kind     string  `json:"kind"`   // kind of service, as in /status
	Leader   string  `json:"leader"` // the node that accepts writes, if any
	Term     uint64  `json:"term"`
	Since    int64   `json:"since"` // when the most recent leader started accepting writes, or zero
	Gap      float64 `json:"gap"`   // length of the leaderless period before Since
	Draining bool    `json:"draining"`
	Waiting  int64   `json:"waiting"` // requests or TCP connections waiting for a backend
	Voters   int     `json:"voters"`  // zero if no node has reported the membership
	Nodes    []node  `json:"nodes"`

	LogRate float64 `json:"log_rate"` // entries that the leader has recently applied per second

	// Polled is set if the nodes have just been asked for their reports together. Otherwise, their indexes
	// are of different ages, and Lag means little.
	Polled bool `json:"polled"`

	StandIn string `json:"stand_in,omitempty"` // the replica that receives writes while the leader is unreachable

	// Outdated is set if the balancer has been stalled for longer than maxSilence, and has not had time to
	// check the nodes since. The page does not show such a state.
	Outdated bool `json:"outdated,omitempty"`

	stalledFor   int64 // how long the balancer did not run since the previous state
	followsStall bool  // it may only now be learning what happened during a stall, however short

	Launcher *launcherStatus `json:"launcher"` // nil if there is no launcher or it is not responding
	Failover *failover       `json:"failover"` // the current or most recent one, if any

	Events []event `json:"events,omitempty"` // events since the previous state
	Sample *sample `json:"sample,omitempty"` // nil for updates between samples

	// Slow lists the slowest requests in the sample. As an exception, their durations are in
	// nanoseconds.
	Slow []traffic.Record `json:"slow,omitempty"`
}

// fault returns what the launcher says is wrong with a node, if anything.
func (s state) fault(name string) fault {
	if s.Launcher == nil {
		return fault{}
	}
	return s.Launcher.Faults[name]
}

// node returns the node with the given name, or the zero value.
func (s state) node(name string) node {
	if i := slices.IndexFunc(s.Nodes, func(n node) bool { return n.Name == name }); i >= 0 {
		return s.Nodes[i]
	}
	return node{}
}

// node describes one backend.
type node struct {
	backend *routing.Backend // stable identity, since Name can change with the first report

	answeredAt int64 // when it last answered a check
	isSilent   bool  // it has stopped responding, without closing its connections

	Name     string `json:"name"`
	Role     string `json:"role"`
	IsLeader bool   `json:"leads"`
	State    string `json:"state"`
	Reason   string `json:"reason,omitempty"`
	Applied  uint64 `json:"applied"`
	Lag      uint64 `json:"lag"`     // how far Applied is behind the leader's, or on the leader behind its commit index
	Streams  int64  `json:"streams"` // open client connections in TCP mode

	// Served holds the reads and writes that the node served in the latest sample. It is nil if the
	// node shares its name with another, because they are counted by name.
	Served *[2]uint64 `json:"served"`
}

// A sample summarises about one second of traffic. Durations are in milliseconds.
//
// In TCP mode it counts new connections instead of operations. Reads is then the number of
// connections to replicas, Writes the number to the primary, and Errors the number for which the
// balancer found no backend.
type sample struct {
	At           int64   `json:"at"` // end of the sampling interval
	Span         int64   `json:"span"`
	Reads        uint64  `json:"reads"`
	Writes       uint64  `json:"writes"`
	Errors       uint64  `json:"errors"`    // responses with status 5xx
	Refused      uint64  `json:"refused"`   // operations rejected with a status such as 401, which Reads and Writes omit
	Refusal      int64   `json:"refusal"`   // the latest such status
	Abandoned    uint64  `json:"abandoned"` // attempts whose client stopped waiting
	SlowestRead  float64 `json:"slowest_read"`
	SlowestWrite float64 `json:"slowest_write"`
	Held         uint64  `json:"held"`    // requests or TCP connections that waited for a backend
	Replays      uint64  `json:"replays"` // retries of writes in doubt
}

// An event records a change in the cluster.
type event struct {
	At   int64  `json:"at"`
	Kind string `json:"kind"`           // leader, silent, down, stopped, up, joined, left or stalled
	Node string `json:"node,omitempty"` // the affected node, or the new leader

	// For leader events, these fields give the previous leader, the new term and the time spent
	// without a leader. For stalled events, Gap is how long the balancer did not run.
	From   string  `json:"from,omitempty"`
	Term   uint64  `json:"term,omitempty"`
	Gap    float64 `json:"gap,omitempty"`
	MaxGap float64 `json:"max_gap,omitempty"` // see failover
	Reason string  `json:"reason,omitempty"`
	Fault  string  `json:"fault,omitempty"` // for silent and down events, the kind of fault that the launcher reports
}

// counters is a snapshot of the balancer's counters.
type counters struct {
	at            time.Time
	operations    [2]uint64        // indexed by retry.Class
	slowest       [2]time.Duration // maximum since the previous snapshot
	slow          [2]*traffic.Record
	served        map[string][2]uint64 // operations since the previous snapshot, by backend name
	errors        uint64
	refused       uint64
	refusal       int64
	abandoned     uint64
	held, replays uint64
}

// history stores the last few minutes of samples, events and slow requests.
type history struct {
	hasLauncher bool // dengine-up runs the nodes
	sawFault    bool // it has reported a fault

	prev       counters // as of the last sample
	lastLeader string
	stalls     stallMeter
	troubles   map[string]trouble // the last one listed for each node; absent if it has never been up
	progress   progress
	faults     faultMemory
	samples    []sample
	events     []event
	slow       []traffic.Record
}

// record adds cur to the history and fills in the fields that depend on earlier states. c is nil
// between samples.
func (h *history) record(prev state, cur *state, c *counters) {
	h.stalls.mark(cur)

	if c != nil {
		cur.Sample = h.addSample(*c)
		cur.Slow = h.addSlowest(*c)
	}
	for i, n := range cur.Nodes {
		if n.Name == n.backend.Name() {
			cur.Nodes[i].Served = new(h.prev.served[n.Name])
		}
	}

	h.progress.measureLag(cur)

	if cur.Voters == 0 { // no node is up to report the membership
		cur.Voters = prev.Voters
	}
	cur.Launcher = h.faults.extend(*cur)
	cur.Failover = nextFailover(prev, *cur, h.lastLeader)
	h.sawFault = h.sawFault || (cur.Launcher != nil && len(cur.Launcher.Faults) > 0)
	if h.wasSlowStart(cur.Failover) {
		cur.Failover = nil
	}
	cur.Events = h.addEvents(prev, *cur)
}

// wasSlowStart reports whether f only covers the time that the launcher took to start a healthy cluster.
func (h *history) wasSlowStart(f *failover) bool {
	foundFirstLeader := f != nil && f.From == "" && f.Node != ""
	return foundFirstLeader && f.LastLoss == 0 && h.hasLauncher && !h.sawFault
}

// addSample records and returns a sample covering the time since the previous one.
func (h *history) addSample(cur counters) *sample {
	prev := h.prev
	h.prev = cur

	s := sample{
		At:           cur.at.UnixMilli(),
		Span:         cur.at.Sub(prev.at).Milliseconds(),
		Reads:        cur.operations[retry.Read] - prev.operations[retry.Read],
		Writes:       cur.operations[retry.Write] - prev.operations[retry.Write],
		Errors:       cur.errors - prev.errors,
		Refused:      cur.refused - prev.refused,
		Refusal:      cur.refusal,
		Abandoned:    cur.abandoned - prev.abandoned,
		Held:         cur.held - prev.held,
		Replays:      cur.replays - prev.replays,
		SlowestRead:  milliseconds(cur.slowest[retry.Read]),
		SlowestWrite: milliseconds(cur.slowest[retry.Write]),
	}
	h.samples = appendBounded(h.samples, s, maxSamples)
	return &s
}

// addSlowest records and returns a sample's slowest requests.
func (h *history) addSlowest(cur counters) (out []traffic.Record) {
	for _, s := range cur.slow {
		if s != nil {
			s.Trace = truncate(s.Trace)
			s.Path = truncate(s.Path)
			out = append(out, *s)
			h.slow = appendBounded(h.slow, *s, maxSlow)
		}
	}
	return out
}

// truncate shortens a client-supplied string, which could be very long. The access log contains the
// full text.
func truncate(text string) string {
	if len(text) <= maxTextBytes {
		return text
	}
	return text[:maxTextBytes] + "…"
}

// addEvents records and returns the events that occurred between two states.
func (h *history) addEvents(prev, cur state) (events []event) {
	if cur.stalledFor > 0 {
		events = append(events, event{Kind: "stalled", Gap: float64(cur.stalledFor)})
	}

	missing := make(map[string]bool) // nodes in prev that have not yet been found in cur
	for _, n := range prev.Nodes {
		name := n.Name
		if i := slices.IndexFunc(cur.Nodes, func(o node) bool { return o.backend != nil && o.backend == n.backend }); i >= 0 {
			name = cur.Nodes[i].Name
		}
		missing[name] = true
	}

	for _, n := range cur.Nodes {
		known := missing[n.Name]
		delete(missing, n.Name)
		if !known && prev.At > 0 {
			events = append(events, event{Kind: "joined", Node: n.Name})
		} else if e, ok := h.trackTrouble(cur, n); ok {
			events = append(events, e)
		}
	}

	for _, n := range prev.Nodes {
		if missing[n.Name] {
			events = append(events, event{Kind: "left", Node: n.Name})
			delete(h.troubles, n.Name)
		}
	}

	if cur.Leader != "" && cur.Since != prev.Since {
		e := event{Kind: "leader", Node: cur.Leader, From: h.lastLeader, Term: cur.Term}
		if f := cur.Failover; f != nil && !f.Unobserved {
			e.Gap, e.MaxGap = f.Gap, f.MaxGap
		}
		events = append(events, e)
	}
	if cur.Leader != "" {
		h.lastLeader = cur.Leader
	}

	for i := range events {
		events[i].At = cur.At
		h.events = appendBounded(h.events, events[i], maxEvents)
	}
	return events
}

// appendBounded appends item to list, dropping the oldest element if the length would exceed limit.
func appendBounded[T any](list []T, item T, limit int) []T {
	if len(list) == limit {
		list = slices.Delete(list, 0, 1)
	}
	return append(list, item)
}

// milliseconds converts d to milliseconds, rounded to two decimal places.
func milliseconds(d time.Duration) float64 {
	return float64(d.Round(10*time.Microsecond)) / float64(time.Millisecond)
}
