package lb_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// A dedupCluster is a set of fake nodes that share one state machine. Like real nodes, they execute
// each sequence number only once.
type dedupCluster struct {
	nodes []*fakeNode

	mu            sync.Mutex
	sessions      map[string]*fakeSession
	opened        []string // session ids, in the order they were opened
	closed        []string
	renewed       map[string]int // renewal count by session id
	rejectOpen    bool           // reject requests to open a session
	rejectedOpens int
	slots         uint64
	timeoutMillis int // session timeout in milliseconds

	// Write counters, keyed by request path.
	executed   map[string]int
	arrived    map[string]int            // attempts that reached a leader
	sequences  map[string]map[string]int // attempts per session id and sequence number
	unnumbered map[string]int            // attempts without a sequence number

	faults   map[string]fault // keyed by node id
	openGate chan struct{}    // if non-nil, opening a session blocks until this is closed
}

// fakeSession holds the deduplication state for one session.
type fakeSession struct {
	newest    map[uint64]uint64 // highest sequence number seen in each slot
	responses map[uint64]string // stored responses by sequence number
}

// A fault injects a failure into a leader's handling of writes. Each hook returns true if it has
// handled the request.
type fault struct {
	before func(*fasthttp.RequestCtx) bool // called before the write is executed
	after  func(*fasthttp.RequestCtx) bool // called after the write is executed
}

// startDedupCluster starts three nodes, with n1 as the leader in term 2.
func startDedupCluster(t testing.TB) *dedupCluster {
	t.Helper()
	dc := &dedupCluster{
		nodes:         startNodes(t),
		slots:         1024,
		timeoutMillis: 60_000,
		sessions:      make(map[string]*fakeSession),
		renewed:       make(map[string]int),
		executed:      make(map[string]int),
		arrived:       make(map[string]int),
		sequences:     make(map[string]map[string]int),
		unnumbered:    make(map[string]int),
		faults:        make(map[string]fault),
	}

	for _, n := range dc.nodes {
		n.setHandler(func(ctx *fasthttp.RequestCtx) { dc.serve(n, ctx) })
		n.update(func(r *healthcheck.Report) { r.Deduplicates = true })
	}
	dc.nodes[0].becomeLeader(2)
	return dc
}

// startBalancer starts a balancer and waits for it to open a session.
func (dc *dedupCluster) startBalancer(t testing.TB, cfg lb.Config) *testBalancer {
	t.Helper()
	bal := startBalancer(t, cfg)
	bal.waitForView(t, len(dc.nodes), "n1")
	bal.waitForSession(t, "open")
	return bal
}

func (bal *testBalancer) waitForSession(t testing.TB, state string) {
	t.Helper()
	eventually(t, "the session to be "+state, func() bool { return bal.Status().Session.State == state })
}

// setFault replaces the fault that is injected on n.
func (dc *dedupCluster) setFault(n *fakeNode, f fault) {
	dc.mu.Lock()
	defer dc.mu.Unlock()
	dc.faults[n.id] = f
}

// elect makes n the leader and demotes the previous leader to a follower.
func (dc *dedupCluster) elect(n *fakeNode, term uint64) {
	for _, other := range dc.nodes {
		if other != n && other.Report().Primary {
			other.becomeFollower(term)
		}
	}
	n.becomeLeader(term)
}

// withLock calls f with dc.mu held.
func (dc *dedupCluster) withLock(f func()) {
	dc.mu.Lock()
	defer dc.mu.Unlock()
	f()
}

// checkExecutedOnce verifies that the write to path was sent the given number of times but executed
// only once.
func (dc *dedupCluster) checkExecutedOnce(t testing.TB, path string, attempts int) {
	t.Helper()
	dc.mu.Lock()
	defer dc.mu.Unlock()

	if n := dc.executed[path]; n != 1 {
		t.Errorf("%s was executed %d times, want once", path, n)
	}
	if n := dc.arrived[path]; n != attempts {
		t.Errorf("%s was sent %d times, want %d", path, n, attempts)
	}
}

func writeError(ctx *fasthttp.RequestCtx, status int, code, outcome string) {
	ctx.SetStatusCode(status)
	ctx.Response.Header.Set("Dengine-Error", code)
	ctx.Response.Header.Set("Dengine-Outcome", outcome)
	ctx.SetBodyString(fmt.Sprintf(`{"error":%q,"message":"m"}`, code))
}

func (dc *dedupCluster) serve(n *fakeNode, ctx *fasthttp.RequestCtx) {
	path := string(ctx.Path())
	if ctx.IsGet() {
		ctx.SetBodyString(n.id)
		return
	}
	if !n.Report().Primary {
		writeError(ctx, 503, "not_leader", "not-applied")
		return
	}
	if path == "/dengine/session" {
		dc.serveSession(ctx)
		return
	}

	dc.mu.Lock()
	dc.arrived[path]++
	f := dc.faults[n.id]
	dc.mu.Unlock()

	if f.before != nil && f.before(ctx) {
		return
	}
	dc.apply(ctx, path)
	if f.after != nil && f.after(ctx) {
		return
	}
}

// hangUp closes the connection without responding. It returns true so that it can be used as a
// fault hook.
func hangUp(ctx *fasthttp.RequestCtx) bool {
	if n, ok := ctx.UserValue("node").(*fakeNode); ok {
		n.closeConn(ctx)
	} else {
		_ = ctx.Conn().Close()
	}
	return true
}

func (dc *dedupCluster) serveSession(ctx *fasthttp.RequestCtx) {
	dc.mu.Lock()
	slow := dc.openGate
	dc.mu.Unlock()
	id := string(ctx.Request.Header.Peek("Dengine-Session"))
	if slow != nil && ctx.IsPost() {
		<-slow
	}

	dc.mu.Lock()
	defer dc.mu.Unlock()
	switch {
	case ctx.IsPost() && id == "new" && dc.rejectOpen:
		dc.rejectedOpens++
		writeError(ctx, 503, "deduplication_full", "not-applied")
	case ctx.IsPost() && id == "new":
		id = fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
		dc.opened = append(dc.opened, id)
		dc.sessions[id] = &fakeSession{newest: make(map[uint64]uint64), responses: make(map[uint64]string)}
		body, err := json.Marshal(map[string]any{"session": id, "slots": dc.slots, "timeout_ms": dc.timeoutMillis})
		if err != nil {
			panic(err)
		}
		ctx.SetBody(body)
	case ctx.IsPost():
		writeError(ctx, 400, "bad_request", "not-applied")
	case dc.sessions[id] == nil:
		writeError(ctx, 409, "session_unknown", "unknown")
	case ctx.IsPut():
		dc.renewed[id]++
		ctx.SetBodyString("{}")
	default:
		delete(dc.sessions, id)
		dc.closed = append(dc.closed, id)
		ctx.SetBodyString("{}")
	}
}

// apply executes a write unless it is a duplicate, mimicking a node's state machine.
func (dc *dedupCluster) apply(ctx *fasthttp.RequestCtx, path string) {
	dc.mu.Lock()
	defer dc.mu.Unlock()

	h := &ctx.Request.Header
	if len(h.Peek("Dengine-Session")) == 0 {
		dc.unnumbered[path]++
		dc.executed[path]++
		ctx.SetBodyString(path)
		return
	}

	id, sequence := string(h.Peek("Dengine-Session")), string(h.Peek("Dengine-Sequence"))
	if dc.sequences[path] == nil {
		dc.sequences[path] = make(map[string]int)
	}
	dc.sequences[path][id+" "+sequence]++

	s := dc.sessions[id]
	if s == nil {
		writeError(ctx, 409, "session_unknown", "unknown")
		return
	}
	n, err := strconv.ParseUint(sequence, 10, 64)
	if err != nil {
		panic(err)
	}
	s.newest[n%dc.slots] = max(n, s.newest[n%dc.slots])
	ctx.Response.Header.Set("Dengine-Sequence", sequence)

	body, duplicate := s.responses[n]
	switch {
	case n < s.newest[n%dc.slots]:
		writeError(ctx, 409, "response_dropped", "unknown")
		return
	case !duplicate:
		body = path
		s.responses[n] = body
		dc.executed[path]++
	}
	ctx.SetBodyString(body)
}
