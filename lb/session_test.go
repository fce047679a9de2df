package lb_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

func TestWritesGetSequenceNumbers(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	p := k.start(t, config(k.nodes...))
	c := client(t)

	// The balancer must overwrite a client-supplied session and sequence number.
	r := do(t, c, "PUT", p.url("/kv/a"), "x", "Dengine-Session", strings.Repeat("0", 32), "Dengine-Sequence", "7")
	if r.status != 200 || r.body != "/kv/a" {
		t.Fatalf("write: got %+v, want status 200 with body /kv/a", r)
	}
	for name := range r.header {
		if strings.EqualFold(name, "Dengine-Sequence") || strings.EqualFold(name, "Dengine-Session") {
			t.Errorf("internal header %s leaked to the client", name)
		}
	}

	do(t, c, "PUT", p.url("/kv/b"), strings.Repeat("x", 100_000))
	do(t, c, "DELETE", p.url("/kv/c"), "")
	k.locked(func() {
		for path, want := range map[string]string{"/kv/a": " 1", "/kv/b": " 1025", "/kv/c": " 2049"} {
			if k.numbers[path][k.opened[0]+want] != 1 {
				t.Errorf("%s: sequence numbers = %v, want %q once", path, k.numbers[path], k.opened[0]+want)
			}
		}
	})

	s := p.Status().Session
	wantEqual(t, "session state", s.State, "open")
	wantEqual(t, "sequence numbers in use", s.InFlight, 0)
	wantEqual(t, "replays", s.Replays, 0)
	wantEqual(t, "writes in doubt", s.Doubts, 0)
}

// Clients cannot open, renew or close sessions through the balancer.
func TestClientsHaveNoSessions(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	p := k.start(t, config(k.nodes...))

	for _, method := range []string{"DELETE", "PUT", "POST"} {
		r := do(t, client(t), method, p.url("/dengine/session"), "", "Dengine-Session", "new")
		if r.status == 200 {
			t.Errorf("%s: got %+v, want an error status", method, r)
		}
	}

	k.locked(func() {
		wantEqual(t, "sessions opened", len(k.opened), 1)
		wantEqual(t, "sessions closed", len(k.closed), 0)
		wantEqual(t, "sessions renewed", len(k.renewed), 0)
	})
}

func TestIdleSessionIsRenewedAndClosed(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	k.locked(func() { k.timeout = 90 })
	cfg := config(k.nodes...)
	lb.Tune(&cfg).SessionCloseTimeout = deadline // the default could expire before the request is even sent
	p := k.start(t, cfg)

	do(t, client(t), "PUT", p.url("/kv/a"), "x")
	eventually(t, "three session renewals", func() (done bool) {
		k.locked(func() { done = k.renewed[k.opened[len(k.opened)-1]] >= 3 })
		return done
	})

	p.stop()
	p.ended(t)
	k.locked(func() {
		wantEqual(t, "sessions opened", len(k.opened), 1)
		if !slices.Equal(k.closed, k.opened) {
			t.Errorf("closed sessions = %v, want %v", k.closed, k.opened)
		}
	})

	// A restarted balancer opens a new session.
	again := k.start(t, config(k.nodes...))
	do(t, client(t), "PUT", again.url("/kv/a"), "x")
	k.locked(func() {
		if len(k.opened) != 2 {
			t.Fatalf("sessions opened = %d, want 2", len(k.opened))
		}
		if k.opened[0] == k.opened[1] {
			t.Errorf("session id %s was reused after the restart", k.opened[0])
		}
		wantEqual(t, "attempts with sequence number 1 in the new session", k.numbers["/kv/a"][k.opened[1]+" 1"], 1)
	})
}

func TestWriteWaitsForTheSession(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	slow := make(chan struct{})
	k.locked(func() { k.slowOpen = slow })
	cfg := config(k.nodes...)
	p := start(t, cfg)
	p.settled(t, 3, "n1")
	p.session(t, "opening")

	answer := async(client(t), "PUT", p.url("/kv/a"), "x")
	eventually(t, "the write to arrive", func() bool { return p.Status().Requests.InFlight == 1 })
	close(slow)
	if r := await(t, answer); r.status != 200 {
		t.Fatalf("write: got %+v, want status 200", r)
	}

	k.locked(func() { wantEqual(t, "sequence numbers used", len(k.numbers["/kv/a"]), 1) })
}

func TestWriteKeepsDeduplicationAfterTransientSessionFailure(t *testing.T) {
	t.Parallel()
	for _, status := range []int{408, 429, 500, 502, 503, 504} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			var failed atomic.Bool
			k.nodes[0].answer(func(ctx *fasthttp.RequestCtx) {
				if string(ctx.Path()) == "/dengine/session" && !failed.Swap(true) {
					ctx.SetStatusCode(status)
					return
				}
				k.serve(k.nodes[0], ctx)
			})
			p := start(t, config(k.nodes...))
			eventually(t, "the first session request to fail", failed.Load)

			if resp := do(t, client(t), "PUT", p.url("/kv/a"), "x"); resp.status != 200 {
				t.Fatalf("status = %d, want 200", resp.status)
			}
			k.locked(func() {
				if got := k.plain["/kv/a"]; got != 0 {
					t.Errorf("writes without a sequence number = %d, want 0", got)
				}
			})
		})
	}
}

// Writes are sent without a sequence number if no session opens within the hold timeout, or if none
// is expected to open.
func TestWriteGoesWithoutASession(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*keepers)
		state  string
	}{
		"slow": {func(k *keepers) { k.slowOpen = make(chan struct{}) }, "opening"},
		"disk nearly full": {func(k *keepers) {
			k.nodes[0].answer(func(ctx *fasthttp.RequestCtx) {
				if ctx.IsPost() {
					problem(ctx, 503, "disk_nearly_full", "not-applied")
					return
				}
				k.serve(k.nodes[0], ctx)
			})
		}, "opening"},
		"session table full": {func(k *keepers) { k.refuse = true }, "refused"},
		"no deduplication":   {func(k *keepers) { k.nodes[0].set(func(r *healthcheck.Report) { r.Deduplicates = false }) }, "none"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			k.locked(func() {
				if c.change(k); k.slowOpen != nil {
					slow := k.slowOpen
					t.Cleanup(func() { close(slow) })
				}
			})

			cfg := config(k.nodes...)
			cfg.HoldTimeout = time.Hour
			if name == "slow" {
				cfg.HoldTimeout = 200 * time.Millisecond
			}
			p := start(t, cfg)
			p.settled(t, 3, "n1")
			p.session(t, c.state)

			for range 3 {
				if r := do(t, client(t), "PUT", p.url("/kv/a"), "x"); r.status != 200 {
					t.Fatalf("write: got %+v, want status 200", r)
				}
			}
			if s := p.Status().Session; s.State != c.state {
				t.Errorf("session: got %+v, want state %s", s, c.state)
			}

			p.awaitReady(t)
			ready := do(t, client(t), "OPTIONS", "http://"+p.AdminAddr()+"/readyz", "")
			wantStatus(t, ready, 200)
			wantEqual(t, "session warning in /readyz", strings.Contains(ready.body, "refuse to open a session"), c.state == "refused")
			k.locked(func() { wantEqual(t, "writes without a sequence number", k.plain["/kv/a"], 3) })
		})
	}
}

// An attempt that is rejected because its session has expired was not executed. The write is
// therefore retried in the next session, unless an earlier attempt is in doubt.
func TestSessionExpires(t *testing.T) {
	t.Parallel()
	expire := func(k *keepers) { k.locked(func() { clear(k.sessions) }) }

	t.Run("never in doubt", func(t *testing.T) {
		t.Parallel()
		k := startKeepers(t)
		cfg := config(k.nodes...)
		p := k.start(t, cfg)

		expire(k)
		if r := do(t, client(t), "PUT", p.url("/kv/a"), "x"); r.status != 200 || r.body != "/kv/a" {
			t.Fatalf("write: got %+v, want status 200 with body /kv/a", r)
		}
		k.once(t, "/kv/a", 2)
		k.locked(func() {
			if len(k.opened) != 2 {
				t.Fatalf("sessions opened = %d, want 2", len(k.opened))
			}
			wantEqual(t, "attempts with sequence number 1 in the old session", k.numbers["/kv/a"][k.opened[0]+" 1"], 1)
			wantEqual(t, "attempts with sequence number 1 in the new session", k.numbers["/kv/a"][k.opened[1]+" 1"], 1)
		})
	})

	t.Run("in doubt", func(t *testing.T) {
		t.Parallel()
		k := startKeepers(t)
		p := k.start(t, config(k.nodes...))
		k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
			expire(k)
			k.elect(k.nodes[1], 3)
			return hangUp(ctx)
		}})

		r := do(t, client(t), "PUT", p.url("/kv/a"), "x")
		wantStatus(t, r, 504)
		wantOutcome(t, r, "unknown")
		wantCode(t, r, "outcome_unknown")
		k.once(t, "/kv/a", 2)
		eventually(t, "a new session to open", func() bool { return p.Status().Session.State == "open" })
	})

	t.Run("while idle", func(t *testing.T) {
		t.Parallel()
		k := startKeepers(t)
		k.locked(func() { k.timeout = 90 })
		p := k.start(t, config(k.nodes...))
		expire(k)
		eventually(t, "a new session to open", func() (done bool) {
			k.locked(func() { done = len(k.opened) == 2 })
			return done && p.Status().Session.State == "open"
		})
	})
}

// When all slots are in use, a write waits for one instead of being sent without a sequence number.
func TestSlotsAreInUse(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	k.locked(func() { k.slots = 2 })
	cfg := config(k.nodes...)
	hold := func(p *proxy, d time.Duration) {
		t.Helper()
		cfg.HoldTimeout = d
		if err := p.Reload(sameListeners(p, cfg)); err != nil {
			t.Fatal(err)
		}
	}
	cfg.ConnectTimeout = 200 * time.Millisecond // only the third write should time out
	p := k.start(t, cfg)

	release := make(chan struct{})
	k.fail(k.nodes[0], fault{after: func(*fasthttp.RequestCtx) bool { <-release; return true }})
	first, second := async(client(t), "PUT", p.url("/kv/1"), "x"), async(client(t), "PUT", p.url("/kv/2"), "x")
	eventually(t, "both writes to be in flight", func() bool { return p.Status().Session.InFlight == 2 })

	hold(p, 200*time.Millisecond)
	r := do(t, client(t), "PUT", p.url("/kv/3"), "x")
	hold(p, 2*deadline)
	wantError(t, r, 503, "overloaded")
	wantOutcome(t, r, "not-applied")
	wantRetryAfter(t, r)

	gone := dial(t, p.Addr())
	write(t, gone, "PUT /kv/4 HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the fourth write to wait", func() bool { return p.Status().Session.Waits == 2 })
	_ = gone.Close()
	eventually(t, "the fourth write to be dropped", func() bool { return p.Status().Requests.InFlight == 2 })

	fifth := async(client(t), "PUT", p.url("/kv/5"), "x")
	eventually(t, "the fifth write to wait", func() bool { return p.Status().Session.Waits == 3 })
	close(release)
	for i, ch := range []<-chan reply{first, second, fifth} {
		if r := await(t, ch); r.status != 200 {
			t.Errorf("write %d: got %+v, want 200", i, r)
		}
	}

	k.locked(func() {
		wantEqual(t, "attempts for the write that timed out", k.arrived["/kv/3"], 0)
		wantEqual(t, "attempts for the abandoned write", k.arrived["/kv/4"], 0)
	})
	if s := p.Status().Session; s.InFlight != 0 {
		t.Errorf("sequence numbers in use = %d, want 0", s.InFlight)
	}
}

// A temporarily rejected write releases its sequence number while it waits. Otherwise, such writes
// could exhaust the slots.
func TestRefusedWriteFreesItsNumber(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	k.locked(func() { k.slots = 1 })
	p := k.start(t, config(k.nodes...))
	var refused atomic.Int64
	var open atomic.Bool
	k.fail(k.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		if string(ctx.Path()) != "/kv/refused" || open.Load() {
			return false
		}
		refused.Add(1)
		problem(ctx, 503, "overloaded", "not-applied")
		return true
	}})

	answer := async(client(t), "PUT", p.url("/kv/refused"), "x")
	eventually(t, "the write to be rejected", func() bool { return refused.Load() > 0 })
	for i := range 20 { // these must not block behind the rejected write
		if r := do(t, client(t), "PUT", p.url(fmt.Sprintf("/kv/%d", i)), "x"); r.status != 200 {
			t.Fatalf("write %d: got %+v, want 200", i, r)
		}
	}

	open.Store(true)
	wantStatus(t, await(t, answer), 200)
	k.locked(func() {
		wantEqual(t, "executions", k.executed["/kv/refused"], 1)
		wantEqual(t, "attempts without a sequence number", k.plain["/kv/refused"], 0)
	})
}
