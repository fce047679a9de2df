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
type keepers struct {
	nodes []*node

	mu       sync.Mutex
	sessions map[string]*kept
	opened   []string // session ids, in the order they were opened
	closed   []string
	renewed  map[string]int // renewal count by session id
	refuse   bool           // reject requests to open a session
	refused  int
	slots    uint64
	timeout  int // session timeout in milliseconds

	// Write counters, keyed by request path.
	executed map[string]int
	arrived  map[string]int            // attempts that reached a leader
	numbers  map[string]map[string]int // attempts per session id and sequence number
	plain    map[string]int            // attempts without a sequence number

	faults   map[string]fault // keyed by node id
	slowOpen chan struct{}    // if non-nil, opening a session blocks until this is closed
}

// fakeSession holds the deduplication state for one session.
type kept struct {
	newest  map[uint64]uint64 // highest sequence number seen in each slot
	answers map[uint64]string // stored responses by sequence number
}

// A fault injects a failure into a leader's handling of writes. Each hook returns true if it has
// handled the request.
type fault struct {
	before func(*fasthttp.RequestCtx) bool // called before the write is executed
	after  func(*fasthttp.RequestCtx) bool // called after the write is executed
}

// startDedupCluster starts three nodes, with n1 as the leader in term 2.
func startKeepers(t testing.TB) *keepers {
	t.Helper()
	k := &keepers{
		nodes:    cluster(t),
		slots:    1024,
		timeout:  60_000,
		sessions: make(map[string]*kept),
		renewed:  make(map[string]int),
		executed: make(map[string]int),
		arrived:  make(map[string]int),
		numbers:  make(map[string]map[string]int),
		plain:    make(map[string]int),
		faults:   make(map[string]fault),
	}

	for _, n := range k.nodes {
		n.answer(func(ctx *fasthttp.RequestCtx) { k.serve(n, ctx) })
		n.set(func(r *healthcheck.Report) { r.Deduplicates = true })
	}
	k.nodes[0].lead(2)
	return k
}

// startBalancer starts a balancer and waits for it to open a session.
func (k *keepers) start(t testing.TB, cfg lb.Config) *proxy {
	t.Helper()
	p := start(t, cfg)
	p.settled(t, len(k.nodes), "n1")
	p.session(t, "open")
	return p
}

func (p *proxy) session(t testing.TB, state string) {
	t.Helper()
	eventually(t, "the session to be "+state, func() bool { return p.Status().Session.State == state })
}

// setFault replaces the fault that is injected on n.
func (k *keepers) fail(n *node, f fault) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.faults[n.id] = f
}

// elect makes n the leader and demotes the previous leader to a follower.
func (k *keepers) elect(n *node, term uint64) {
	for _, other := range k.nodes {
		if other != n && other.Report().Primary {
			other.follow(term)
		}
	}
	n.lead(term)
}

// withLock calls f with dc.mu held.
func (k *keepers) locked(f func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	f()
}

// checkExecutedOnce verifies that the write to path was sent the given number of times but executed
// only once.
func (k *keepers) once(t testing.TB, path string, attempts int) {
	t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()

	if n := k.executed[path]; n != 1 {
		t.Errorf("%s was executed %d times, want once", path, n)
	}
	if n := k.arrived[path]; n != attempts {
		t.Errorf("%s was sent %d times, want %d", path, n, attempts)
	}
}

func problem(ctx *fasthttp.RequestCtx, status int, code, outcome string) {
	ctx.SetStatusCode(status)
	ctx.Response.Header.Set("Dengine-Outcome", outcome)
	ctx.SetBodyString(fmt.Sprintf(`{"error":%q,"message":"m"}`, code))
}

func (k *keepers) serve(n *node, ctx *fasthttp.RequestCtx) {
	path := string(ctx.Path())
	if ctx.IsGet() {
		ctx.SetBodyString(n.id)
		return
	}
	if !n.Report().Primary {
		problem(ctx, 503, "not_leader", "not-applied")
		return
	}
	if path == "/dengine/session" {
		k.serveSession(ctx)
		return
	}

	k.mu.Lock()
	k.arrived[path]++
	f := k.faults[n.id]
	k.mu.Unlock()

	if f.before != nil && f.before(ctx) {
		return
	}
	k.apply(ctx, path)
	if f.after != nil && f.after(ctx) {
		return
	}
}

// hangUp closes the connection without responding. It returns true so that it can be used as a
// fault hook.
func hangUp(ctx *fasthttp.RequestCtx) bool {
	if n, ok := ctx.UserValue("node").(*node); ok {
		n.end(ctx)
	} else {
		_ = ctx.Conn().Close()
	}
	return true
}

func (k *keepers) serveSession(ctx *fasthttp.RequestCtx) {
	k.mu.Lock()
	slow := k.slowOpen
	k.mu.Unlock()
	id := string(ctx.Request.Header.Peek("Dengine-Session"))
	if slow != nil && ctx.IsPost() {
		<-slow
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case ctx.IsPost() && id == "new" && k.refuse:
		k.refused++
		problem(ctx, 503, "deduplication_full", "not-applied")
	case ctx.IsPost() && id == "new":
		id = fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
		k.opened = append(k.opened, id)
		k.sessions[id] = &kept{newest: make(map[uint64]uint64), answers: make(map[uint64]string)}
		body, err := json.Marshal(map[string]any{"session": id, "slots": k.slots, "timeout_ms": k.timeout})
		if err != nil {
			panic(err)
		}
		ctx.SetBody(body)
	case ctx.IsPost():
		problem(ctx, 400, "bad_request", "not-applied")
	case k.sessions[id] == nil:
		problem(ctx, 409, "session_unknown", "unknown")
	case ctx.IsPut():
		k.renewed[id]++
		ctx.SetBodyString("{}")
	default:
		delete(k.sessions, id)
		k.closed = append(k.closed, id)
		ctx.SetBodyString("{}")
	}
}

// apply executes a write unless it is a duplicate, mimicking a node's state machine.
func (k *keepers) apply(ctx *fasthttp.RequestCtx, path string) {
	k.mu.Lock()
	defer k.mu.Unlock()

	h := &ctx.Request.Header
	if len(h.Peek("Dengine-Session")) == 0 {
		k.plain[path]++
		k.executed[path]++
		ctx.SetBodyString(path)
		return
	}

	id, sequence := string(h.Peek("Dengine-Session")), string(h.Peek("Dengine-Sequence"))
	if k.numbers[path] == nil {
		k.numbers[path] = make(map[string]int)
	}
	k.numbers[path][id+" "+sequence]++

	s := k.sessions[id]
	if s == nil {
		problem(ctx, 409, "session_unknown", "unknown")
		return
	}
	n, err := strconv.ParseUint(sequence, 10, 64)
	if err != nil {
		panic(err)
	}
	s.newest[n%k.slots] = max(n, s.newest[n%k.slots])
	ctx.Response.Header.Set("Dengine-Sequence", sequence)

	answer, repeated := s.answers[n]
	switch {
	case n < s.newest[n%k.slots]:
		problem(ctx, 409, "response_dropped", "unknown")
		return
	case !repeated:
		answer = path
		s.answers[n] = answer
		k.executed[path]++
	}
	ctx.SetBodyString(answer)
}
