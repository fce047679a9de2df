package lb_test

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// If the leader dies during a write, the write is replayed on the next leader with the same
// sequence number and the client sees no error.
func TestWriteIsReplayedWhenResponseIsLost(t *testing.T) {
	t.Parallel()
	for name, when := range map[string]func(func(*fasthttp.RequestCtx) bool) fault{
		"executed":     func(f func(*fasthttp.RequestCtx) bool) fault { return fault{after: f} },
		"not executed": func(f func(*fasthttp.RequestCtx) bool) fault { return fault{before: f} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			bal := dc.startBalancer(t, config(dc.nodes...))
			dc.setFault(dc.nodes[0], when(func(ctx *fasthttp.RequestCtx) bool {
				dc.elect(dc.nodes[1], 3)
				return hangUp(ctx)
			}))

			resp := do(t, client(t), "PUT", bal.url("/kv/a"), strings.Repeat("x", 20_000))
			wantOK(t, resp, "/kv/a")
			wantHeader(t, resp, "Dengine-Sequence", "")
			wantOutcome(t, resp, "")
			dc.checkExecutedOnce(t, "/kv/a", 2)

			s := bal.Status()
			wantEqual(t, "unanswered writes", s.Session.UnansweredWrites, 1)
			wantAtLeast(t, "number of write replays", s.Session.Replays, 1)
			wantEqual(t, "sequence numbers in use", s.Session.InFlight, 0)
			wantEqual(t, "writes with an unknown outcome", s.Requests.WritesInDoubt, 0)
		})
	}
}

func TestWriteWithUnknownOutcomeIsReplayed(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	bal := dc.startBalancer(t, config(dc.nodes...))
	var calls atomic.Int64
	dc.setFault(dc.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
		if calls.Add(1) == 1 {
			ctx.Response.Header.Del("Dengine-Sequence")
			writeError(ctx, 504, "outcome_unknown", "unknown")
		}
		return true
	}})

	wantOK(t, do(t, client(t), "PUT", bal.url("/kv/a"), "x"), "/kv/a")
	dc.checkExecutedOnce(t, "/kv/a", 2)
}

// A response that does not echo the write's sequence number is discarded, and the write is
// replayed.
func TestWriteIsReplayedIfResponseHasWrongSequenceNumber(t *testing.T) {
	t.Parallel()
	for name, number := range map[string]string{"no sequence number": "", "wrong sequence number": "999"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			var calls atomic.Int64
			dc.setFault(dc.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				if calls.Add(1) == 1 {
					if ctx.Response.Header.Del("Dengine-Sequence"); number != "" {
						ctx.Response.Header.Set("Dengine-Sequence", number)
					}
					ctx.SetBodyString("not yours")
				}
				return true
			}})

			cfg := config(dc.nodes...)
			lb.Tune(&cfg).MuxThreshold = 0 // TestMultiplexedWriteIsReplayedAfterInvalidResponse covers muxes
			bal := dc.startBalancer(t, cfg)

			wantOK(t, do(t, client(t), "PUT", bal.url("/kv/a"), "x"), "/kv/a")
			dc.checkExecutedOnce(t, "/kv/a", 2)
		})
	}
}

// Writes stuck on a hung leader are replayed as soon as a new leader appears, without waiting for a
// timeout.
func TestLeaderChangeAbortsHungWrites(t *testing.T) {
	t.Parallel()
	for name, executed := range map[string]bool{"executed": true, "not executed": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			release := make(chan struct{})
			t.Cleanup(func() { close(release) })
			var hung atomic.Int64
			hang := func(*fasthttp.RequestCtx) bool { hung.Add(1); <-release; return true }
			if executed {
				dc.setFault(dc.nodes[0], fault{after: hang})
			} else {
				dc.setFault(dc.nodes[0], fault{before: hang})
			}

			cfg := config(dc.nodes...)
			cfg.BackendTimeout, lb.Tune(&cfg).MuxThreshold = 10*waitTimeout, 0 // one connection per write
			bal := dc.startBalancer(t, cfg)

			var pending []<-chan response
			for i := range 20 {
				pending = append(pending, doAsync(client(t), "PUT", bal.url(fmt.Sprintf("/kv/%d", i)), "x"))
			}
			eventually(t, "the writes to hang", func() bool { return hung.Load() == 20 })

			dc.nodes[1].becomeLeader(3) // n1 still claims to be the leader in term 2
			for i, ch := range pending {
				wantStatus(t, await(t, ch), 200)
				dc.checkExecutedOnce(t, fmt.Sprintf("/kv/%d", i), 2)
			}

			s := bal.Status().Session
			wantEqual(t, "aborted connections", s.AbortedConnections, 20)
			wantEqual(t, "unanswered writes", s.UnansweredWrites, 20)
			wantEqual(t, "sequence numbers in use", s.InFlight, 0)
		})
	}
}

// For a write stuck on a hung leader, the hold timeout restarts when that leader is lost.
func TestWriteGetsMoreTimeWhenHungLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	release := make(chan struct{})
	t.Cleanup(func() { close(release) })
	var startNanos atomic.Int64
	dc.setFault(dc.nodes[0], fault{before: func(*fasthttp.RequestCtx) bool {
		startNanos.Store(time.Now().UnixNano())
		<-release
		return true
	}})
	cfg := config(dc.nodes...)
	cfg.HoldTimeout = 6 * time.Second // the first attempt is limited to half of this
	bal := dc.startBalancer(t, cfg)

	pending := doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
	eventually(t, "the hold timeout to pass", func() bool {
		at := startNanos.Load()
		return at > 0 && time.Since(time.Unix(0, at)) > 2*cfg.HoldTimeout
	})

	dc.nodes[1].becomeLeader(3)
	wantStatus(t, await(t, pending), 200)
	dc.checkExecutedOnce(t, "/kv/a", 3) // the second attempt also went to the hung leader
}

// A write is aborted only if it has a sequence number and a different node becomes the leader.
func TestElectionDoesNotAbortWritesUnnecessarily(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		configure    func(*lb.Config)
		deduplicates bool
		elect        func(*dedupCluster)
	}{
		"no sequence number": {func(*lb.Config) {}, false, func(dc *dedupCluster) { dc.nodes[1].becomeLeader(3) }},
		"streamed": {
			func(cfg *lb.Config) { lb.Tune(cfg).MaxBufferedBody = 0 }, true, func(dc *dedupCluster) { dc.nodes[1].becomeLeader(3) },
		},
		"leader re-elected": {func(*lb.Config) {}, true, func(dc *dedupCluster) { dc.nodes[0].becomeLeader(3) }},
		"briefly leaderless": {
			func(*lb.Config) {}, true, func(dc *dedupCluster) { dc.nodes[0].becomeFollower(3); dc.nodes[0].becomeLeader(4) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			release := make(chan struct{})
			var hung atomic.Int64
			dc.setFault(dc.nodes[0], fault{before: func(*fasthttp.RequestCtx) bool { hung.Add(1); <-release; return false }})
			for _, n := range dc.nodes {
				n.update(func(r *healthcheck.Report) { r.Deduplicates = tt.deduplicates })
			}

			cfg := config(dc.nodes...)
			tt.configure(&cfg)
			bal := startBalancer(t, cfg)
			bal.waitForView(t, 3, "n1")
			if tt.deduplicates {
				bal.waitForSession(t, "open")
			}

			pending := doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
			eventually(t, "the write to hang", func() bool { return hung.Load() == 1 })
			tt.elect(dc)
			eventually(t, "the election to be seen", func() bool { return bal.Status().Term > 2 })
			close(release)

			wantOK(t, await(t, pending), "/kv/a")
			dc.checkExecutedOnce(t, "/kv/a", 1)
			s := bal.Status().Session
			wantEqual(t, "aborted connections", s.AbortedConnections, 0)
			wantEqual(t, "unanswered writes", s.UnansweredWrites, 0)
		})
	}
}

func TestWriteIsNotReplayedWithoutDeduplication(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		config  func(*lb.Config)
		cluster func(*dedupCluster)
	}{
		"streamed": {func(cfg *lb.Config) { lb.Tune(cfg).MaxBufferedBody = 1 }, func(*dedupCluster) {}},
		"no deduplication": {func(*lb.Config) {}, func(dc *dedupCluster) {
			for _, n := range dc.nodes {
				n.update(func(r *healthcheck.Report) { r.Deduplicates = false })
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			tt.cluster(dc)
			cfg := config(dc.nodes...)
			tt.config(&cfg)
			bal := startBalancer(t, cfg)
			bal.waitForView(t, 3, "n1")

			dc.setFault(dc.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				dc.elect(dc.nodes[1], 3)
				return hangUp(ctx)
			}})

			r := do(t, client(t), "PUT", bal.url("/kv/a"), "xyz")
			wantError(t, r, 502, "backend_broken")
			wantOutcome(t, r, "unknown")
			dc.checkExecutedOnce(t, "/kv/a", 1)
			dc.withLock(func() { wantEqual(t, "attempts without a sequence number", dc.unnumbered["/kv/a"], 1) })
		})
	}
}

func TestWriteIsReplayedOnlyOnLeaderThatDeduplicates(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	dc.nodes[1].update(func(r *healthcheck.Report) { r.Deduplicates = false })
	bal := dc.startBalancer(t, config(dc.nodes...))
	dc.setFault(dc.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
		dc.elect(dc.nodes[1], 3)
		return hangUp(ctx)
	}})

	pending := doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
	bal.waitForView(t, 3, "n2")
	eventually(t, "the write to be held", func() bool { return bal.Status().Held.Now == 1 })
	if r := do(t, client(t), "PUT", bal.url("/kv/b"), "x"); r.status != 200 {
		t.Errorf("new write to a leader that does not deduplicate: got %+v, want status 200", r)
	}

	dc.elect(dc.nodes[2], 4)
	wantStatus(t, await(t, pending), 200)
	dc.checkExecutedOnce(t, "/kv/a", 2)

	dc.withLock(func() { wantEqual(t, "writes to n2 without a sequence number", dc.unnumbered["/kv/b"], 1) })
}

// A write in doubt must never be reported as not-applied, even if later leaders reject it.
func TestWriteOutcomeIsUnknownIfRetriesFail(t *testing.T) {
	t.Parallel()
	rejectWith := func(code string) func(ctx *fasthttp.RequestCtx) bool {
		return func(ctx *fasthttp.RequestCtx) bool { writeError(ctx, 503, code, "not-applied"); return true }
	}
	for name, tt := range map[string]struct {
		next   func(*dedupCluster) // configures n2; if nil, n2 never becomes the leader
		status int
		code   string
		breaks bool // attempts on n2 fail without a valid response
	}{
		"no leader": {nil, 504, "outcome_unknown", false},
		"overloaded": {
			func(dc *dedupCluster) { dc.setFault(dc.nodes[1], fault{before: rejectWith("overloaded")}) }, 504, "outcome_unknown", false,
		},
		"not leader": {
			func(dc *dedupCluster) { dc.setFault(dc.nodes[1], fault{before: rejectWith("not_leader")}) }, 504, "outcome_unknown", false,
		},
		"next leader also dies": {func(dc *dedupCluster) {
			dc.setFault(dc.nodes[1], fault{before: func(ctx *fasthttp.RequestCtx) bool {
				dc.nodes[1].becomeFollower(4)
				return hangUp(ctx)
			}})
		}, 504, "outcome_unknown", true},
		"sequence number not echoed": {func(dc *dedupCluster) {
			dc.setFault(dc.nodes[1], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				ctx.Response.Header.Del("Dengine-Sequence")
				return true
			}})
		}, 504, "outcome_unknown", true},
		"permanent rejection": {func(dc *dedupCluster) {
			dc.setFault(dc.nodes[1], fault{before: func(ctx *fasthttp.RequestCtx) bool {
				writeError(ctx, 413, "body_too_large", "not-applied")
				return true
			}})
		}, 413, "body_too_large", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			cfg := config(dc.nodes...)
			if tt.status == 504 { // these cases wait for the hold timeout
				cfg.HoldTimeout = 2 * time.Second
			}
			bal := dc.startBalancer(t, cfg)

			dc.setFault(dc.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				dc.nodes[0].becomeFollower(3)
				if tt.next != nil {
					tt.next(dc)
					dc.nodes[1].becomeLeader(3)
				}
				return hangUp(ctx)
			}})

			resp := do(t, client(t), "PUT", bal.url("/kv/a"), "x")
			// If the hold timeout expires during a failing attempt, the client sees that attempt's
			// error instead.
			expiredMidAttempt := tt.breaks && resp.status == 502 && resp.code() == "backend_broken"
			if !expiredMidAttempt {
				wantError(t, resp, tt.status, tt.code)
			}
			wantOutcome(t, resp, "unknown")
			wantEqual(t, "number of Dengine-Outcome headers", len(resp.header.Values("Dengine-Outcome")), 1)

			s := bal.Status().Session
			wantEqual(t, "unanswered writes", s.UnansweredWrites, 1)
			wantEqual(t, "sequence numbers in use", s.InFlight, 0)
		})
	}
}

// A rejected replay leaves the write in doubt, so the balancer keeps retrying.
func TestBalancerKeepsReplayingWriteAfterRejections(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	bal := dc.startBalancer(t, config(dc.nodes...))
	var refused atomic.Int64
	dc.setFault(dc.nodes[1], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		if refused.Add(1) > 3 {
			return false
		}
		writeError(ctx, 503, "overloaded", "not-applied")
		return true
	}})
	dc.setFault(dc.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
		dc.elect(dc.nodes[1], 3)
		return hangUp(ctx)
	}})

	resp := do(t, client(t), "PUT", bal.url("/kv/a"), "x")
	wantStatus(t, resp, 200)
	wantOutcome(t, resp, "")
	dc.checkExecutedOnce(t, "/kv/a", 5)
}

// If the client disconnects while its write is waiting to be replayed, the write is dropped and its
// sequence number is released.
func TestWriteIsNotReplayedAfterClientDisconnects(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	bal := dc.startBalancer(t, config(dc.nodes...))
	dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		dc.nodes[0].becomeFollower(3)
		return hangUp(ctx)
	}})

	conn := dial(t, bal.Addr())
	write(t, conn, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the write to be held", func() bool {
		s := bal.Status()
		return s.Held.Now == 1 && s.Session.UnansweredWrites == 1 && s.Leader == ""
	})

	_ = conn.Close()
	dc.elect(dc.nodes[1], 4) // no need to wait, since the balancer checks for a disconnect before replaying
	eventually(t, "the write to be dropped", func() bool { s := bal.Status(); return s.Session.InFlight == 0 && s.Held.Dropped == 1 })

	dc.withLock(func() {
		wantEqual(t, "times the request was sent", dc.arrived["/kv/a"], 1)
		wantEqual(t, "times the write was executed", dc.executed["/kv/a"], 0)
	})
}

// A client that half-closes its connection is treated as disconnected, but must still be told that
// the outcome is unknown.
func TestHalfClosedClientLearnsThatOutcomeIsUnknown(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	bal := dc.startBalancer(t, config(dc.nodes...))
	dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		dc.nodes[0].becomeFollower(3)
		return hangUp(ctx)
	}})

	conn := dial(t, bal.Addr())
	write(t, conn, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the write to be held", func() bool { s := bal.Status(); return s.Held.Now == 1 && s.Session.UnansweredWrites == 1 })
	if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}

	got, err := io.ReadAll(conn)
	if err != nil {
		t.Fatalf("reading the response: %v", err)
	}
	wantPrefix(t, "response", string(got), "HTTP/1.1 504")
	wantContains(t, "response", string(got), "Dengine-Outcome: unknown")
}

// Many clients write concurrently while successive leaders fail in different ways. Every write must
// succeed and be executed exactly once.
func TestEveryWriteIsExecutedOnce(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	dc.withLock(func() { dc.slots = 4 }) // few enough that writes have to wait for a slot
	bal := dc.startBalancer(t, config(dc.nodes...))

	// A hung node carries on once it leads again. A slow balancer can miss the leader in between, and then has
	// no reason to abort the writes that are stuck there, which may hold all the slots.
	hang := func(ctx *fasthttp.RequestCtx) bool {
		n := ctx.UserValue("node").(*fakeNode)
		for t.Context().Err() == nil {
			changed := n.Changed(n.Report().Epoch)
			if !dc.hasFault(n) {
				return false
			}
			select {
			case <-changed:
			case <-t.Context().Done():
			}
		}
		return true
	}
	kinds := []func(*fasthttp.RequestCtx) bool{
		hangUp,
		hang,
		func(ctx *fasthttp.RequestCtx) bool {
			ctx.Response.Header.Del("Dengine-Sequence")
			writeError(ctx, 504, "outcome_unknown", "unknown")
			return true
		},
	}

	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() {
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()

		executedAtElection := 0
		for term, lead := uint64(3), 0; ; term++ {
			select {
			case <-tick.C:
			case <-stop:
				for _, n := range dc.nodes {
					dc.setFault(n, fault{})
				}
				dc.elect(dc.nodes[0], term)
				return
			}

			// Let each leader execute a write. On a slow machine, a request takes longer than a tick,
			// so failing over on every tick would starve the clients.
			var executed int
			dc.withLock(func() { executed = len(dc.executed) })
			if executed == executedAtElection {
				continue
			}
			executedAtElection = executed

			kind := kinds[rand.IntN(len(kinds))]
			dc.setFault(dc.nodes[lead], []fault{{before: kind}, {after: kind}}[rand.IntN(2)])
			old := dc.nodes[lead]
			lead = (lead + 1 + rand.IntN(2)) % 3
			dc.setFault(dc.nodes[lead], fault{})
			dc.nodes[lead].becomeLeader(term)
			if rand.IntN(2) == 0 {
				old.becomeFollower(term)
			}
		}
	})

	const clients = 32
	perClient := repetitions(12)
	var writers sync.WaitGroup
	for w := range clients {
		c := client(t)
		writers.Go(func() {
			for i := range perClient {
				path := fmt.Sprintf("/kv/%d-%d", w, i)
				checkEchoesPath(t, c, bal, "PUT", path, "x")
			}
		})
	}
	writers.Wait()
	close(stop)
	wg.Wait()

	dc.withLock(func() {
		for w := range clients {
			for i := range perClient {
				if n := dc.executed[fmt.Sprintf("/kv/%d-%d", w, i)]; n != 1 {
					t.Errorf("/kv/%d-%d was executed %d times, want once", w, i, n)
				}
			}
		}
	})

	s := bal.Status()
	wantEqual(t, "sequence numbers in use", s.Session.InFlight, 0)
	wantAtLeast(t, "number of write replays", s.Session.Replays, 1)
	wantAtLeast(t, "aborted connections", s.Session.AbortedConnections, 1)
	t.Logf("session status: %+v", s.Session)
}

func (dc *dedupCluster) hasFault(n *fakeNode) (ok bool) {
	dc.withLock(func() { ok = dc.faults[n.id].before != nil || dc.faults[n.id].after != nil })
	return ok
}

// A write that is silently lost is replayed without causing errors for any client.
func TestSilentlyLostWriteIsReplayed(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("the test sends 1,200 sequential writes")
	}

	dc := startDedupCluster(t)
	cfg := config(dc.nodes...)
	cfg.BackendTimeout, cfg.HoldTimeout = 9*time.Second, 3*time.Second // the same ratio as the defaults, 30 s and 10 s
	bal := dc.startBalancer(t, cfg)

	release := make(chan struct{})
	t.Cleanup(func() { close(release) })
	var hung atomic.Int64
	dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		if string(ctx.Path()) == "/kv/lost" && hung.Add(1) == 1 {
			<-release
			return true
		}
		return false
	}})

	lost := doAsync(client(t), "PUT", bal.url("/kv/lost"), "x")
	eventually(t, "the write to hang", func() bool { return hung.Load() > 0 })
	c := client(t)
	for i := range 1200 {
		if resp := do(t, c, "PUT", bal.url(fmt.Sprintf("/kv/%d", i)), "x"); resp.status != 200 {
			t.Errorf("write %d: got %+v, want status 200", i, resp)
			break
		}
	}

	if resp := await(t, lost); resp.status != 200 {
		t.Errorf("write whose first attempt was lost: got %+v, want status 200", resp)
	}
}
