package proxy

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// A readRun plays the parts of the exchange and the registry for a readPolicy. It must be used in virtual time.
type readRun struct {
	policy readPolicy
	waiter waiter
	view   *routing.View
	probes int
}

func (r *readRun) View() *routing.View                   { return r.view }
func (r *readRun) Probe(*routing.Backend, time.Duration) { r.probes++ }

// newReadRun starts a read from the backends a, b and c, of which a has long been the leader.
func newReadRun(line string, isDengine bool) *readRun {
	r := &readRun{view: &routing.View{IsDengine: isDengine, Readers: []int{0, 1, 2}}}
	for _, name := range []string{"a", "b", "c"} {
		r.view.Nodes = append(r.view.Nodes, routing.Node{Backend: &routing.Backend{Address: routing.Address{ConfiguredName: name}}})
	}

	settings := &Settings{
		BackendTimeout: time.Minute, HoldTimeout: 10 * time.Second, ConnectTimeout: time.Second, ReadAttemptTimeout: 300 * time.Millisecond,
	}
	proxy := &Proxy{Registry: new(routing.Registry), Traffic: new(traffic.Traffic)}
	r.policy.start(proxy, r, newRequest(newHead(line), bodyShape{}, r.view, settings), &r.waiter)
	return r
}

// A readEvent is the result of an attempt, and what happens while it is pending.
type readEvent struct {
	name   string
	result upstream.Result
	takes  time.Duration
	change func(*routing.View)
}

// play returns a transcript of the backends tried, the holds, and how the read ended.
func (r *readRun) play(events []readEvent) string {
	var steps []string
	backend := r.policy.pick(r.view)
	for _, e := range events {
		for backend == nil {
			steps = append(steps, "hold")
			if backend, _ = r.policy.pickHeld(r.view, time.Now()); backend == nil {
				time.Sleep(checkInterval)
			}
		}
		steps = append(steps, backend.Name())

		order, _ := r.policy.begin(backend)
		time.Sleep(e.takes)
		if e.change != nil {
			e.change(r.view)
		}
		e.result.Backend, e.result.Start = backend, order.Start

		switch r.policy.next(e.result) {
		case retry.Forward:
			return strings.Join(append(steps, "forwarded"), " ")
		case retry.Fail:
			return strings.Join(append(steps, "failed"), " ")
		case retry.Hold:
			backend = nil
		case retry.RetryOther:
			backend = r.policy.pick(r.view)
		}
	}
	return strings.Join(steps, " ")
}

func TestReadMovesUntilItIsServed(t *testing.T) {
	t.Parallel()
	const key, poll, service = "GET /kv/a", "GET /kv/a?wait=5m", "GET /page"
	attempt := func(a retry.Attempt) upstream.Result { return upstream.Result{Attempt: a} }
	unavailable := func(code string) upstream.Result {
		return upstream.Result{Attempt: response(503, "", retry.Attempt{}), Unavailable: true, Code: code}
	}
	loseLeader := func(v *routing.View) { v.LeaderIndex = -1 }
	var (
		served     = readEvent{name: "served", result: attempt(response(200, "", retry.Attempt{}))}
		notFound   = readEvent{name: "notFound", result: attempt(response(404, "", retry.Attempt{}))}
		tooOld     = readEvent{name: "tooOld", result: attempt(response(410, "", retry.Attempt{}))}
		refused    = readEvent{name: "refused", result: attempt(refused.attempt)}
		stale      = readEvent{name: "stale", result: attempt(stale.attempt)}
		lost       = readEvent{name: "lost", result: attempt(retry.Attempt{Kind: retry.Broken, Sent: true})}
		lostLater  = readEvent{name: "lostLater", result: lost.result, takes: time.Second}
		timedOut   = readEvent{name: "timedOut", result: attempt(timedOut.attempt)}
		moved      = readEvent{name: "moved", result: attempt(retry.Attempt{Kind: retry.TimedOut, Sent: true, FailedOver: true})}
		tooLate    = readEvent{name: "tooLate", result: refused.result, takes: time.Minute}
		rejected   = readEvent{name: "rejected", result: unavailable("too_stale")}
		inFailover = readEvent{name: "inFailover", result: rejected.result, change: loseLeader}
		overloaded = readEvent{name: "overloaded", result: unavailable(protocol.CodeOverloaded), change: loseLeader}
		onlyB      = readEvent{name: "onlyB", result: lost.result, change: func(v *routing.View) { v.Readers = []int{1} }}
	)

	for _, tt := range []struct {
		line   string
		events []readEvent
		want   string
	}{
		{key, []readEvent{served}, "b forwarded"},
		{key, []readEvent{notFound}, "b forwarded"},
		{key, []readEvent{stale, served}, "b b forwarded"},
		{key, []readEvent{moved, served}, "b c forwarded"},
		{key, []readEvent{timedOut}, "b failed"},
		{key, []readEvent{tooLate}, "b failed"},
		{key, []readEvent{refused, refused, refused, served}, "b c a hold c forwarded"},
		{key, []readEvent{rejected, rejected, rejected}, "b c a forwarded"},
		{key, []readEvent{rejected, rejected, inFailover, served}, "b c a hold c forwarded"},
		{key, []readEvent{overloaded, overloaded, overloaded}, "b c a forwarded"},
		{key, []readEvent{tooOld, tooOld, tooOld}, "b c a forwarded"},
		{key, []readEvent{inFailover, tooOld, tooOld, served}, "b c a hold c forwarded"},
		{key, []readEvent{onlyB, served}, "b hold hold b forwarded"}, // b may still be crashing at first
		{key, []readEvent{onlyB, lostLater}, "b hold hold b failed"},
		{poll, []readEvent{onlyB, lostLater, served}, "b hold hold b hold hold b forwarded"},
		{service, []readEvent{lost, served}, "b c forwarded"},
		{service, []readEvent{lost, lost}, "b c failed"},
		{service, []readEvent{tooOld}, "b forwarded"},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := newReadRun(tt.line, tt.line != service).play(tt.events); got != tt.want {
				var names []string
				for _, e := range tt.events {
					names = append(names, e.name)
				}
				t.Errorf("%s after %s: got %q, want %q", tt.line, names, got, tt.want)
			}
		})
	}
}

func TestPendingReadLeavesOnlyNodeInTrouble(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		readers    []int // the read is pending on node 1
		pending    upstream.Pending
		isService  bool
		want       error
		wantProbes int
	}{
		"slow, but answering others": {readers: []int{0, 1, 2}, pending: upstream.Pending{Age: time.Minute}},
		"silent":                     {readers: []int{0, 1, 2}, pending: upstream.Pending{Idle: time.Second}, wantProbes: 1},
		"silent, but the only one":   {readers: []int{1}, pending: upstream.Pending{Idle: time.Second}},
		"not ready":                  {readers: []int{0, 2}, want: errCannotServe},
		"not ready, but responding":  {readers: []int{0, 2}, pending: upstream.Pending{Receiving: true}},
		"not ready, like the others": {pending: upstream.Pending{Idle: time.Second}},
		"another service":            {readers: []int{0, 2}, pending: upstream.Pending{Idle: time.Second}, isService: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newReadRun("GET /kv/a", !tt.isService)
			order, _ := r.policy.begin(r.view.Nodes[1].Backend)
			r.view.Readers = tt.readers

			tt.pending.Backend, tt.pending.View, tt.pending.Now = order.Backend, r.view, time.Now()
			if err := r.policy.Abandon(tt.pending); !errors.Is(err, tt.want) {
				t.Errorf("%s: Abandon = %v, want %v", name, err, tt.want)
			}
			if r.probes != tt.wantProbes {
				t.Errorf("%s: sent %d probes, want %d", name, r.probes, tt.wantProbes)
			}
		})
	}
}

func TestOnlyWaitingCountsTowardsReadsHoldTimeout(t *testing.T) {
	t.Parallel()
	const s = time.Second
	for _, tt := range []struct{ elapsed, held, want time.Duration }{
		{0, 0, 10 * s},
		{15 * s, 0, 10 * s},
		{15 * s, 4 * s, 6 * s},
		{27 * s, 0, 3 * s}, // the read's own timeout is 30 s
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newReadRun("GET /kv/a", true)
			time.Sleep(tt.elapsed)
			r.waiter.held = tt.held

			if deadline, _ := r.policy.holdUntil(time.Now()); time.Until(deadline) != tt.want {
				t.Errorf("after %v, held for %v: can be held for %v, want %v", tt.elapsed, tt.held, time.Until(deadline), tt.want)
			}
		})
	}
}
