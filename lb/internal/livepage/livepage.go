// Package livepage serves the live page on the balancer's admin port. The page shows the leader, the
// nodes' progress and the last few minutes of traffic. Each viewer receives this history and
// subsequent updates over one event stream. The page's buttons send commands to the launcher that
// runs the nodes, if there is one.
//
// One goroutine takes a sample every second and keeps five minutes of history. It requests reports
// from the nodes only while someone is watching. A viewer that falls behind is disconnected, and
// its browser reconnects.
//
// Hidden tabs close their event stream, because browsers allow only six connections to an address.
// A tab reloads the history when it is shown again. At most five visible pages open one, which leaves a
// connection for the buttons.
//
// The page shows only what it knows. The browser draws everything from the latest state, which
// expires after 3 s of silence, because a hung balancer causes no error. A balancer that was itself
// stalled does not time a failover that it may have missed. After a long stall, it also marks its
// states as outdated for a second while it checks the nodes. Under dengine-up, the page also polls
// the launcher, since health checks cannot tell a paused node from a dead one, nor when exactly it
// fell silent. Without that time, the page gives a range for the failover.
//
// The failover card covers the current or last period without a leader, even if the same leader
// returned. The balancer keeps its totals apart from the five minutes of history. It cannot tell a
// client that gave up from one that retried, as ours do, so the card counts both as attempts rather
// than failed requests. It ignores cancelled long polls and streamed responses.
//
// For the buttons, dengine-up passes its control socket and a token to dengine-lb in the
// environment, which other users cannot read. The page's URL carries the token in the fragment,
// which browsers never send. Because any website can make a browser send requests to this port, a
// command requires the token, the page's own Origin and a loopback Host. An attacker could point
// any other name at this machine (DNS rebinding). A command also carries the time of the state on
// screen and expires with it, so a hung balancer does not run it on resuming.
package livepage

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/lb/internal/proxy"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/tcpproxy"
	"go.uber.org/zap"
)

const (
	sampleInterval = time.Second

	// maxSilence is how long a state counts as current. If the next one takes longer, the page says
	// that it has no connection. It matches the constant in model.js.
	maxSilence = 3 * time.Second

	// reportDelay is how long we wait for the nodes to report their progress before taking a
	// sample. They are all queried at the same time, so that their log indexes are comparable. It
	// matches the tolerance in nodes.js, so a node that answers in time does not appear to lag.
	reportDelay = 100 * time.Millisecond

	// maxViewers is the maximum number of event streams.
	maxViewers = 32

	// maxQueuedFrames is how many messages can be queued for a slow viewer before it is
	// disconnected.
	maxQueuedFrames = 8
)

// Page serves the live page. Run takes the samples for all viewers.
type Page struct {
	proxy      *proxy.Proxy
	server     *httpserver.Server // serves HTTP clients
	TCPProxy   *tcpproxy.Server   // serves clients in TCP mode; must be set before calling Run
	HTTPS      bool               // clients must use TLS; must be set before calling Run
	HasTokens  bool               // the balancer has a tokens file; must be set before calling Run
	version    string
	started    time.Time
	clientAddr string
	localOnly  bool // the port is reachable only from this machine
	control    Control
	log        *zap.Logger

	mu          sync.Mutex
	history     history
	current     state
	launcher    *launcherStatus // nil if the latest poll failed
	launcherAt  time.Time       // when that poll began
	polledAt    time.Time       // when all nodes were last asked for a report
	viewers     map[*viewer]struct{}
	viewerSlots connlimit.Shares // enforces maxViewers
	closed      bool
}

// New returns the live page for a balancer. addr is the address of its admin port.
func New(p *proxy.Proxy, clients *httpserver.Server, addr, version string, c Control, log *zap.Logger) *Page {
	page := &Page{
		proxy:      p,
		server:     clients,
		version:    version,
		started:    time.Now(),
		clientAddr: clients.Addr().String(),
		localOnly:  access.IsLoopback(addr),
		control:    c,
		log:        log,
		history:    history{prev: counters{at: time.Now()}, troubles: make(map[string]trouble), hasLauncher: c.enabled()},
		viewers:    make(map[*viewer]struct{}),
	}
	page.update(false)
	return page
}

// Run takes samples until ctx is done, and then closes all event streams.
func (p *Page) Run(ctx context.Context) {
	defer p.closeViewers()

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { p.watchStalls(ctx) })
	if p.control.enabled() {
		wg.Go(func() { p.watchLauncher(ctx) })
	}

	tick := time.Tick(sampleInterval)
	var reported <-chan time.Time // fires when the nodes have had time to report
	changed := p.update(false)
	for {
		select {
		case <-changed:
			changed = p.update(false)
		case <-tick:
			if !p.hasViewers() {
				changed = p.update(true)
				continue
			}
			p.pollNodes()
			reported = time.After(reportDelay)
		case <-reported:
			changed = p.update(true)
		case <-ctx.Done():
			return
		}
	}
}

// pollNodes asks all nodes for their reports.
func (p *Page) pollNodes() {
	p.proxy.Registry.CheckAll()

	p.mu.Lock()
	defer p.mu.Unlock()
	p.polledAt = time.Now()
}

func (p *Page) hasViewers() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.viewers) > 0
}

// update records the current state, optionally takes a sample, and broadcasts any changes to the
// viewers. It returns a channel that is closed the next time the routing changes.
func (p *Page) update(takeSample bool) <-chan struct{} {
	p.awaitCause()

	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	v := p.proxy.Registry.View()
	cur := newState(v, p.proxy.Registry.Conditions(v))
	cur.At = now.UnixMilli()
	cur.Polled = now.Sub(p.polledAt) < 2*sampleInterval
	cur.Draining = p.server.IsDraining()
	cur.Waiting = p.proxy.Queue.Requests.Used()
	cur.Launcher = p.launcher
	for i, n := range cur.Nodes { // the launcher knows of a pause or partition before the checks do
		if cur.fault(n.Name).silences() && n.answeredAt < p.launcherAt.UnixMilli() {
			cur.Nodes[i].isSilent = true
		}
	}

	var c *counters
	if takeSample {
		c = new(p.readCounters(now, cur.Nodes))
	}
	prev := p.current
	p.history.record(prev, &cur, c)
	p.current = cur

	if len(p.viewers) > 0 && (takeSample || cur.differsFrom(prev)) {
		cur.Slow = p.forViewers(cur.Slow)
		f := encodeFrame("message", cur)
		for viewer := range p.viewers {
			viewer.send(f)
		}
	}
	return v.Changed
}

// differsFrom reports whether s has news that should not wait for the next sample.
func (s state) differsFrom(prev state) bool {
	return len(s.Events) > 0 || s.Leader != prev.Leader || s.StandIn != prev.StandIn ||
		!reflect.DeepEqual(s.Launcher, prev.Launcher)
}

// readCounters takes a snapshot of the balancer's counters.
func (p *Page) readCounters(now time.Time, nodes []node) counters {
	t := p.proxy.Traffic
	c := counters{at: now, held: p.proxy.Queue.Total.Load(), replays: t.Replays.Load(), abandoned: t.Abandoned.Load()}
	for class := range t.Responses {
		c.operations[class] = t.Operations[class].Load()
		c.errors += t.Responses[class][5].Load() // status 5xx
		c.refused += t.Refused[class].Load()
		c.slowest[class], c.slow[class] = t.Slowest(retry.Class(class))
	}
	c.refusal = t.LastRefusal.Load()

	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	c.served = t.Served.Take(names)

	if s := p.TCPProxy; s != nil {
		c.operations[retry.Read] = s.ToReplicas.Load()
		c.operations[retry.Write] = s.ToPrimary.Load()
		c.errors = s.Failed.Load()
		c.abandoned = s.Abandoned.Load()
	}
	return c
}

// newState converts a View to the form that the page displays.
func newState(v *routing.View, conditions []routing.Condition) state {
	s := state{Kind: string(v.Kind()), Term: v.Term}
	if !v.LeaderSince.IsZero() {
		s.Since = v.LeaderSince.UnixMilli()
		s.Gap = milliseconds(v.LeaderGap)
	}

	for i, n := range v.Nodes {
		isLeader := i == v.LeaderIndex && !v.LeaderPending
		name := n.Backend.Name()
		hasSameName := func(other routing.Node) bool { return other.Backend != n.Backend && other.Backend.Name() == name }
		if slices.ContainsFunc(v.Nodes, hasSameName) { // for example, if they belong to different clusters
			name = n.HTTP
		}

		if isLeader {
			s.Leader = name
		}
		if v.HasStandIn() && n.Backend == v.Writer() {
			s.StandIn = name
		}
		if n.Up {
			s.Voters = max(s.Voters, countVoters(n))
		}

		// A deposed node has had time to report that it stepped down (see awaitCause), so it must be silent.
		isDeposedNode := v.IsDengine && conditions[i].State == routing.StateDeposed
		s.Nodes = append(s.Nodes, node{
			backend:    n.Backend,
			answeredAt: n.Backend.AnsweredAt().UnixMilli(),
			isSilent:   n.TimedOut() || isDeposedNode,

			Name:     name,
			Role:     string(n.Role),
			IsLeader: isLeader,
			State:    string(conditions[i].State),
			Reason:   conditions[i].Reason,
			Applied:  n.Applied,
			Lag:      n.Lag(),
			Streams:  n.Backend.Streams.Load(),
		})
	}
	return s
}

// countVoters returns the number of voters in the membership that n reports.
func countVoters(n routing.Node) int {
	voters := 0
	for _, m := range n.Members {
		if m.Voter {
			voters++
		}
	}
	return voters
}

// encodeFrame encodes v as a server-sent event. For "message" events, v is a state.
func encodeFrame(event string, v any) []byte {
	return fmt.Appendf(nil, "event: %s\ndata: %s\n\n", event, protocol.MustJSON(v))
}
