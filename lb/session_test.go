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
	dc := startDedupCluster(t)
	bal := dc.startBalancer(t, config(dc.nodes...))
	c := client(t)

	// The balancer must overwrite a client-supplied session and sequence number.
	resp := do(t, c, "PUT", bal.url("/kv/a"), "x", "Dengine-Session", strings.Repeat("0", 32), "Dengine-Sequence", "7")
	if resp.status != 200 || resp.body != "/kv/a" {
		t.Fatalf("write with client-supplied session headers: got %+v, want status 200 with body /kv/a", resp)
	}
	for name := range resp.header {
		if strings.EqualFold(name, "Dengine-Sequence") || strings.EqualFold(name, "Dengine-Session") {
			t.Errorf("internal header %s leaked to the client", name)
		}
	}

	do(t, c, "PUT", bal.url("/kv/b"), strings.Repeat("x", 100_000))
	do(t, c, "DELETE", bal.url("/kv/c"), "")
	dc.withLock(func() {
		for path, want := range map[string]string{"/kv/a": " 1", "/kv/b": " 1025", "/kv/c": " 2049"} {
			if dc.sequences[path][dc.opened[0]+want] != 1 {
				t.Errorf("write to %s: attempts by sequence number = %v, want exactly one attempt numbered %q", path, dc.sequences[path], dc.opened[0]+want)
			}
		}
	})

	s := bal.Status().Session
	wantEqual(t, "session state", s.State, "open")
	wantEqual(t, "sequence numbers in use", s.InFlight, 0)
	wantEqual(t, "number of write replays", s.Replays, 0)
	wantEqual(t, "unanswered writes", s.UnansweredWrites, 0)
}

// Clients cannot open, renew or close sessions through the balancer.
func TestClientsCannotManageSessions(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	bal := dc.startBalancer(t, config(dc.nodes...))

	for _, method := range []string{"DELETE", "PUT", "POST"} {
		resp := do(t, client(t), method, bal.url("/dengine/session"), "", "Dengine-Session", "new")
		if resp.status == 200 {
			t.Errorf("%s /dengine/session from a client: got %+v, want an error status", method, resp)
		}
	}

	dc.withLock(func() {
		wantEqual(t, "sessions opened", len(dc.opened), 1)
		wantEqual(t, "sessions closed", len(dc.closed), 0)
		wantEqual(t, "sessions renewed", len(dc.renewed), 0)
	})
}

func TestBalancerRenewsIdleSessionAndClosesItAtShutdown(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	dc.withLock(func() { dc.timeoutMillis = 90 })
	cfg := config(dc.nodes...)
	lb.Tune(&cfg).SessionCloseTimeout = waitTimeout // the default could expire before the request is even sent
	bal := dc.startBalancer(t, cfg)

	do(t, client(t), "PUT", bal.url("/kv/a"), "x")
	eventually(t, "three session renewals", func() (done bool) {
		dc.withLock(func() { done = dc.renewed[dc.opened[len(dc.opened)-1]] >= 3 })
		return done
	})

	bal.stop()
	bal.waitForExit(t)
	dc.withLock(func() {
		wantEqual(t, "sessions opened", len(dc.opened), 1)
		if !slices.Equal(dc.closed, dc.opened) {
			t.Errorf("closed sessions = %v, want %v", dc.closed, dc.opened)
		}
	})

	// A restarted balancer opens a new session.
	restarted := dc.startBalancer(t, config(dc.nodes...))
	do(t, client(t), "PUT", restarted.url("/kv/a"), "x")
	dc.withLock(func() {
		if len(dc.opened) != 2 {
			t.Fatalf("sessions opened = %d, want 2", len(dc.opened))
		}
		if dc.opened[0] == dc.opened[1] {
			t.Errorf("session id %s was reused after the restart", dc.opened[0])
		}
		wantEqual(t, "attempts with sequence number 1 in the new session", dc.sequences["/kv/a"][dc.opened[1]+" 1"], 1)
	})
}

func TestWriteWaitsUntilBalancerOpensSession(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	slow := make(chan struct{})
	dc.withLock(func() { dc.openGate = slow })
	cfg := config(dc.nodes...)
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "n1")
	bal.waitForSession(t, "opening")

	pending := doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
	eventually(t, "the write to arrive", func() bool { return bal.Status().Requests.InFlight == 1 })
	close(slow)
	if resp := await(t, pending); resp.status != 200 {
		t.Fatalf("write that waited for the session to open: got %+v, want status 200", resp)
	}

	dc.withLock(func() { wantEqual(t, "sequence numbers used", len(dc.sequences["/kv/a"]), 1) })
}

func TestBalancerRetriesIfSessionFailsToOpen(t *testing.T) {
	t.Parallel()
	for _, status := range []int{408, 429, 500, 502, 503, 504} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			var failed atomic.Bool
			dc.nodes[0].setHandler(func(ctx *fasthttp.RequestCtx) {
				if string(ctx.Path()) == "/dengine/session" && !failed.Swap(true) {
					ctx.SetStatusCode(status)
					return
				}
				dc.serve(dc.nodes[0], ctx)
			})
			bal := startBalancer(t, config(dc.nodes...))
			eventually(t, "the first session request to fail", failed.Load)

			if resp := do(t, client(t), "PUT", bal.url("/kv/a"), "x"); resp.status != 200 {
				t.Fatalf("write after a failed attempt to open a session: status = %d, want 200", resp.status)
			}
			dc.withLock(func() {
				if got := dc.unnumbered["/kv/a"]; got != 0 {
					t.Errorf("writes without a sequence number = %d, want 0", got)
				}
			})
		})
	}
}

// Writes are sent without a sequence number if no session opens within the hold timeout, or if none
// is expected to open.
func TestWriteProceedsWhenSessionIsUnavailable(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		configure func(*dedupCluster)
		state     string
	}{
		"slow": {func(dc *dedupCluster) { dc.openGate = make(chan struct{}) }, "opening"},
		"disk nearly full": {func(dc *dedupCluster) {
			dc.nodes[0].setHandler(func(ctx *fasthttp.RequestCtx) {
				if ctx.IsPost() {
					writeError(ctx, 503, "disk_nearly_full", "not-applied")
					return
				}
				dc.serve(dc.nodes[0], ctx)
			})
		}, "opening"},
		"session table full": {func(dc *dedupCluster) { dc.rejectOpen = true }, "refused"},
		"no deduplication": {
			func(dc *dedupCluster) { dc.nodes[0].update(func(r *healthcheck.Report) { r.Deduplicates = false }) }, "none",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			dc.withLock(func() {
				if tt.configure(dc); dc.openGate != nil {
					slow := dc.openGate
					t.Cleanup(func() { close(slow) })
				}
			})

			cfg := config(dc.nodes...)
			cfg.HoldTimeout = time.Hour
			if name == "slow" {
				cfg.HoldTimeout = 200 * time.Millisecond
			}
			bal := startBalancer(t, cfg)
			bal.waitForView(t, 3, "n1")
			bal.waitForSession(t, tt.state)

			for range 3 {
				if r := do(t, client(t), "PUT", bal.url("/kv/a"), "x"); r.status != 200 {
					t.Fatalf("write without a session: got %+v, want status 200", r)
				}
			}
			if s := bal.Status().Session; s.State != tt.state {
				t.Errorf("balancer's session = %+v, want state %s", s, tt.state)
			}

			bal.waitUntilReady(t)
			ready := do(t, client(t), "OPTIONS", "http://"+bal.AdminAddr()+"/readyz", "")
			wantStatus(t, ready, 200)
			wantEqual(t, "session warning in /readyz", strings.Contains(ready.body, "refuse to open a session"), tt.state == "refused")
			dc.withLock(func() { wantEqual(t, "writes without a sequence number", dc.unnumbered["/kv/a"], 3) })
		})
	}
}

// An attempt that is rejected because its session has expired was not executed. The write is
// therefore retried in the next session, unless an earlier attempt is in doubt.
func TestExpiredSessionIsReplaced(t *testing.T) {
	t.Parallel()
	expire := func(dc *dedupCluster) { dc.withLock(func() { clear(dc.sessions) }) }

	t.Run("never in doubt", func(t *testing.T) {
		t.Parallel()
		dc := startDedupCluster(t)
		cfg := config(dc.nodes...)
		bal := dc.startBalancer(t, cfg)

		expire(dc)
		if resp := do(t, client(t), "PUT", bal.url("/kv/a"), "x"); resp.status != 200 || resp.body != "/kv/a" {
			t.Fatalf("write after the session expired: got %+v, want status 200 with body /kv/a", resp)
		}
		dc.checkExecutedOnce(t, "/kv/a", 2)
		dc.withLock(func() {
			if len(dc.opened) != 2 {
				t.Fatalf("sessions opened = %d, want 2", len(dc.opened))
			}
			wantEqual(t, "attempts with sequence number 1 in the old session", dc.sequences["/kv/a"][dc.opened[0]+" 1"], 1)
			wantEqual(t, "attempts with sequence number 1 in the new session", dc.sequences["/kv/a"][dc.opened[1]+" 1"], 1)
		})
	})

	t.Run("in doubt", func(t *testing.T) {
		t.Parallel()
		dc := startDedupCluster(t)
		bal := dc.startBalancer(t, config(dc.nodes...))
		dc.setFault(dc.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
			expire(dc)
			dc.elect(dc.nodes[1], 3)
			return hangUp(ctx)
		}})

		resp := do(t, client(t), "PUT", bal.url("/kv/a"), "x")
		wantStatus(t, resp, 504)
		wantOutcome(t, resp, "unknown")
		wantCode(t, resp, "outcome_unknown")
		dc.checkExecutedOnce(t, "/kv/a", 2)
		eventually(t, "a new session to open", func() bool { return bal.Status().Session.State == "open" })
	})

	t.Run("while idle", func(t *testing.T) {
		t.Parallel()
		dc := startDedupCluster(t)
		dc.withLock(func() { dc.timeoutMillis = 90 })
		bal := dc.startBalancer(t, config(dc.nodes...))
		expire(dc)
		eventually(t, "a new session to open", func() (done bool) {
			dc.withLock(func() { done = len(dc.opened) == 2 })
			return done && bal.Status().Session.State == "open"
		})
	})
}

// When all slots are in use, a write waits for one instead of being sent without a sequence number.
func TestWriteWaitsWhenNoSequenceNumberIsAvailable(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	dc.withLock(func() { dc.slots = 2 })
	cfg := config(dc.nodes...)
	setHoldTimeout := func(bal *testBalancer, d time.Duration) {
		t.Helper()
		cfg.HoldTimeout = d
		if err := bal.Reload(sameListeners(bal, cfg)); err != nil {
			t.Fatal(err)
		}
	}
	cfg.ConnectTimeout = 200 * time.Millisecond // only the third write should time out
	bal := dc.startBalancer(t, cfg)

	release := make(chan struct{})
	dc.setFault(dc.nodes[0], fault{after: func(*fasthttp.RequestCtx) bool { <-release; return true }})
	first, second := doAsync(client(t), "PUT", bal.url("/kv/1"), "x"), doAsync(client(t), "PUT", bal.url("/kv/2"), "x")
	eventually(t, "both writes to be in flight", func() bool { return bal.Status().Session.InFlight == 2 })

	setHoldTimeout(bal, 200*time.Millisecond)
	resp := do(t, client(t), "PUT", bal.url("/kv/3"), "x")
	setHoldTimeout(bal, 2*waitTimeout)
	wantError(t, resp, 503, "overloaded")
	wantOutcome(t, resp, "not-applied")
	wantRetryAfter(t, resp)

	gone := dial(t, bal.Addr())
	write(t, gone, "PUT /kv/4 HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the fourth write to wait", func() bool { return bal.Status().Session.Waits == 2 })
	_ = gone.Close()
	eventually(t, "the fourth write to be dropped", func() bool { return bal.Status().Requests.InFlight == 2 })

	fifth := doAsync(client(t), "PUT", bal.url("/kv/5"), "x")
	eventually(t, "the fifth write to wait", func() bool { return bal.Status().Session.Waits == 3 })
	close(release)
	for i, ch := range []<-chan response{first, second, fifth} {
		if resp := await(t, ch); resp.status != 200 {
			t.Errorf("write %d: got %+v, want status 200", i, resp)
		}
	}

	dc.withLock(func() {
		wantEqual(t, "attempts for the write that timed out", dc.arrived["/kv/3"], 0)
		wantEqual(t, "attempts for the abandoned write", dc.arrived["/kv/4"], 0)
	})
	if s := bal.Status().Session; s.InFlight != 0 {
		t.Errorf("sequence numbers in use = %d, want 0", s.InFlight)
	}
}

// A temporarily rejected write releases its sequence number while it waits. Otherwise, such writes
// could exhaust the slots.
func TestRejectedWriteReleasesItsSequenceNumber(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	dc.withLock(func() { dc.slots = 1 })
	bal := dc.startBalancer(t, config(dc.nodes...))
	var rejections atomic.Int64
	var open atomic.Bool
	dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		if string(ctx.Path()) != "/kv/refused" || open.Load() {
			return false
		}
		rejections.Add(1)
		writeError(ctx, 503, "overloaded", "not-applied")
		return true
	}})

	pending := doAsync(client(t), "PUT", bal.url("/kv/refused"), "x")
	eventually(t, "the write to be rejected", func() bool { return rejections.Load() > 0 })
	for i := range 20 { // these must not block behind the rejected write
		if resp := do(t, client(t), "PUT", bal.url(fmt.Sprintf("/kv/%d", i)), "x"); resp.status != 200 {
			t.Fatalf("write %d: got %+v, want status 200", i, resp)
		}
	}

	open.Store(true)
	wantStatus(t, await(t, pending), 200)
	dc.withLock(func() {
		wantEqual(t, "times the write was executed", dc.executed["/kv/refused"], 1)
		wantEqual(t, "attempts without a sequence number", dc.unnumbered["/kv/refused"], 0)
	})
}
