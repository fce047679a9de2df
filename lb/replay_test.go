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
func TestWriteWithLostResponseIsReplayed(t *testing.T) {
	t.Parallel()
	for name, when := range map[string]func(func(*fasthttp.RequestCtx) bool) fault{
		"executed":     func(f func(*fasthttp.RequestCtx) bool) fault { return fault{after: f} },
		"not executed": func(f func(*fasthttp.RequestCtx) bool) fault { return fault{before: f} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			p := k.start(t, config(k.nodes...))
			k.fail(k.nodes[0], when(func(ctx *fasthttp.RequestCtx) bool {
				k.elect(k.nodes[1], 3)
				return hangUp(ctx)
			}))

			r := do(t, client(t), "PUT", p.url("/kv/a"), strings.Repeat("x", 20_000))
			wantOK(t, r, "/kv/a")
			wantHeader(t, r, "Dengine-Sequence", "")
			wantOutcome(t, r, "")
			k.once(t, "/kv/a", 2)

			s := p.Status()
			wantEqual(t, "writes in doubt", s.Session.Doubts, 1)
			wantAtLeast(t, "replays", s.Session.Replays, 1)
			wantEqual(t, "sequence numbers in use", s.Session.InFlight, 0)
			wantEqual(t, "unknown outcomes", s.Requests.WritesInDoubt, 0)
		})
	}
}

func TestUnknownOutcomeIsAskedForAgain(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	p := k.start(t, config(k.nodes...))
	var times atomic.Int64
	k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
		if times.Add(1) == 1 {
			ctx.Response.Header.Del("Dengine-Sequence")
			problem(ctx, 504, "outcome_unknown", "unknown")
		}
		return true
	}})

	wantOK(t, do(t, client(t), "PUT", p.url("/kv/a"), "x"), "/kv/a")
	k.once(t, "/kv/a", 2)
}

// A response that does not echo the write's sequence number is discarded, and the write is
// replayed.
func TestWriteRejectsOtherResponses(t *testing.T) {
	t.Parallel()
	for name, number := range map[string]string{"no sequence number": "", "wrong sequence number": "999"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			var times atomic.Int64
			k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				if times.Add(1) == 1 {
					if ctx.Response.Header.Del("Dengine-Sequence"); number != "" {
						ctx.Response.Header.Set("Dengine-Sequence", number)
					}
					ctx.SetBodyString("not yours")
				}
				return true
			}})

			cfg := config(k.nodes...)
			lb.Tune(&cfg).MuxFrom = 0 // TestMuxRejectsMismatchedResponses covers muxes
			p := k.start(t, cfg)

			wantOK(t, do(t, client(t), "PUT", p.url("/kv/a"), "x"), "/kv/a")
			k.once(t, "/kv/a", 2)
		})
	}
}

// Writes stuck on a hung leader are replayed as soon as a new leader appears, without waiting for a
// timeout.
func TestNewLeaderBreaksOffHungWrites(t *testing.T) {
	t.Parallel()
	for name, executed := range map[string]bool{"executed": true, "not executed": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			release := make(chan struct{})
			t.Cleanup(func() { close(release) })
			var hung atomic.Int64
			hang := func(*fasthttp.RequestCtx) bool { hung.Add(1); <-release; return true }
			if executed {
				k.fail(k.nodes[0], fault{after: hang})
			} else {
				k.fail(k.nodes[0], fault{before: hang})
			}

			cfg := config(k.nodes...)
			cfg.BackendTimeout, lb.Tune(&cfg).MuxFrom = 10*deadline, 0 // one connection per write
			p := k.start(t, cfg)

			var answers []<-chan reply
			for i := range 20 {
				answers = append(answers, async(client(t), "PUT", p.url(fmt.Sprintf("/kv/%d", i)), "x"))
			}
			eventually(t, "the writes to hang", func() bool { return hung.Load() == 20 })

			k.nodes[1].lead(3) // n1 still claims to be the leader in term 2
			for i, ch := range answers {
				wantStatus(t, await(t, ch), 200)
				k.once(t, fmt.Sprintf("/kv/%d", i), 2)
			}

			s := p.Status().Session
			wantEqual(t, "aborted connections", s.BrokenOff, 20)
			wantEqual(t, "writes in doubt", s.Doubts, 20)
			wantEqual(t, "sequence numbers in use", s.InFlight, 0)
		})
	}
}

// For a write stuck on a hung leader, the hold timeout restarts when that leader is lost.
func TestHoldTimeBeginsWithTheDoubt(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	release := make(chan struct{})
	t.Cleanup(func() { close(release) })
	var began atomic.Int64
	k.fail(k.nodes[0], fault{before: func(*fasthttp.RequestCtx) bool { began.Store(time.Now().UnixNano()); <-release; return true }})
	cfg := config(k.nodes...)
	cfg.HoldTimeout = 6 * time.Second // the first attempt is limited to half of this
	p := k.start(t, cfg)

	answer := async(client(t), "PUT", p.url("/kv/a"), "x")
	eventually(t, "the hold timeout to pass", func() bool {
		at := began.Load()
		return at > 0 && time.Since(time.Unix(0, at)) > 2*cfg.HoldTimeout
	})

	k.nodes[1].lead(3)
	wantStatus(t, await(t, answer), 200)
	k.once(t, "/kv/a", 3) // the second attempt also went to the hung leader
}

// A write is aborted only if it has a sequence number and a different node becomes the leader.
func TestBreakingOffSparesOtherWrites(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change       func(*lb.Config)
		deduplicates bool
		elect        func(*keepers)
	}{
		"no sequence number": {func(*lb.Config) {}, false, func(k *keepers) { k.nodes[1].lead(3) }},
		"streamed":           {func(cfg *lb.Config) { lb.Tune(cfg).BufferBody = 0 }, true, func(k *keepers) { k.nodes[1].lead(3) }},
		"leader re-elected":  {func(*lb.Config) {}, true, func(k *keepers) { k.nodes[0].lead(3) }},
		"briefly leaderless": {func(*lb.Config) {}, true, func(k *keepers) { k.nodes[0].follow(3); k.nodes[0].lead(4) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			release := make(chan struct{})
			var hung atomic.Int64
			k.fail(k.nodes[0], fault{before: func(*fasthttp.RequestCtx) bool { hung.Add(1); <-release; return false }})
			for _, n := range k.nodes {
				n.set(func(r *healthcheck.Report) { r.Deduplicates = c.deduplicates })
			}

			cfg := config(k.nodes...)
			c.change(&cfg)
			p := start(t, cfg)
			p.settled(t, 3, "n1")
			if c.deduplicates {
				p.session(t, "open")
			}

			answer := async(client(t), "PUT", p.url("/kv/a"), "x")
			eventually(t, "the write to hang", func() bool { return hung.Load() == 1 })
			c.elect(k)
			eventually(t, "the election to be seen", func() bool { return p.Status().Term > 2 })
			close(release)

			wantOK(t, await(t, answer), "/kv/a")
			k.once(t, "/kv/a", 1)
			s := p.Status().Session
			wantEqual(t, "aborted connections", s.BrokenOff, 0)
			wantEqual(t, "writes in doubt", s.Doubts, 0)
		})
	}
}

func TestDoubtWithoutANumberIsNotSentAgain(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		config  func(*lb.Config)
		cluster func(*keepers)
	}{
		"streamed": {func(cfg *lb.Config) { lb.Tune(cfg).BufferBody = 1 }, func(*keepers) {}},
		"no deduplication": {func(*lb.Config) {}, func(k *keepers) {
			for _, n := range k.nodes {
				n.set(func(r *healthcheck.Report) { r.Deduplicates = false })
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			c.cluster(k)
			cfg := config(k.nodes...)
			c.config(&cfg)
			p := start(t, cfg)
			p.settled(t, 3, "n1")

			k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				k.elect(k.nodes[1], 3)
				return hangUp(ctx)
			}})

			r := do(t, client(t), "PUT", p.url("/kv/a"), "xyz")
			wantError(t, r, 502, "backend_broken")
			wantOutcome(t, r, "unknown")
			k.once(t, "/kv/a", 1)
			k.locked(func() { wantEqual(t, "attempts without a sequence number", k.plain["/kv/a"], 1) })
		})
	}
}

func TestDoubtGoesOnlyToAKeeper(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	k.nodes[1].set(func(r *healthcheck.Report) { r.Deduplicates = false })
	p := k.start(t, config(k.nodes...))
	k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
		k.elect(k.nodes[1], 3)
		return hangUp(ctx)
	}})

	answer := async(client(t), "PUT", p.url("/kv/a"), "x")
	p.settled(t, 3, "n2")
	eventually(t, "the write to be held", func() bool { return p.Status().Held.Now == 1 })
	if r := do(t, client(t), "PUT", p.url("/kv/b"), "x"); r.status != 200 {
		t.Errorf("new write: got %+v, want 200", r)
	}

	k.elect(k.nodes[2], 4)
	wantStatus(t, await(t, answer), 200)
	k.once(t, "/kv/a", 2)

	k.locked(func() { wantEqual(t, "writes to n2 without a sequence number", k.plain["/kv/b"], 1) })
}

// A write in doubt must never be reported as not-applied, even if later leaders reject it.
func TestDoubtEndsAsUnknown(t *testing.T) {
	t.Parallel()
	refusing := func(code string) func(ctx *fasthttp.RequestCtx) bool {
		return func(ctx *fasthttp.RequestCtx) bool { problem(ctx, 503, code, "not-applied"); return true }
	}
	for name, c := range map[string]struct {
		next   func(*keepers) // configures n2; if nil, n2 never becomes the leader
		status int
		code   string
		breaks bool // attempts on n2 fail without a valid response
	}{
		"no leader":  {nil, 504, "outcome_unknown", false},
		"overloaded": {func(k *keepers) { k.fail(k.nodes[1], fault{before: refusing("overloaded")}) }, 504, "outcome_unknown", false},
		"not leader": {func(k *keepers) { k.fail(k.nodes[1], fault{before: refusing("not_leader")}) }, 504, "outcome_unknown", false},
		"next leader also dies": {func(k *keepers) {
			k.fail(k.nodes[1], fault{before: func(ctx *fasthttp.RequestCtx) bool { k.nodes[1].follow(4); return hangUp(ctx) }})
		}, 504, "outcome_unknown", true},
		"sequence number not echoed": {func(k *keepers) {
			k.fail(k.nodes[1], fault{after: func(ctx *fasthttp.RequestCtx) bool { ctx.Response.Header.Del("Dengine-Sequence"); return true }})
		}, 504, "outcome_unknown", true},
		"permanent rejection": {func(k *keepers) {
			k.fail(k.nodes[1], fault{before: func(ctx *fasthttp.RequestCtx) bool { problem(ctx, 413, "body_too_large", "not-applied"); return true }})
		}, 413, "body_too_large", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			cfg := config(k.nodes...)
			if c.status == 504 { // these cases wait for the hold timeout
				cfg.HoldTimeout = 2 * time.Second
			}
			p := k.start(t, cfg)

			k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				k.nodes[0].follow(3)
				if c.next != nil {
					c.next(k)
					k.nodes[1].lead(3)
				}
				return hangUp(ctx)
			}})

			r := do(t, client(t), "PUT", p.url("/kv/a"), "x")
			// If the hold timeout expires during a failing attempt, the client sees that attempt's
			// error instead.
			endsInAttempt := c.breaks && r.status == 502 && r.code() == "backend_broken"
			if !endsInAttempt {
				wantError(t, r, c.status, c.code)
			}
			wantOutcome(t, r, "unknown")
			wantEqual(t, "number of Dengine-Outcome headers", len(r.header.Values("Dengine-Outcome")), 1)

			s := p.Status().Session
			wantEqual(t, "writes in doubt", s.Doubts, 1)
			wantEqual(t, "sequence numbers in use", s.InFlight, 0)
		})
	}
}

// A rejected replay leaves the write in doubt, so the balancer keeps retrying.
func TestDoubtOutlastsRefusals(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	p := k.start(t, config(k.nodes...))
	var refused atomic.Int64
	k.fail(k.nodes[1], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		if refused.Add(1) > 3 {
			return false
		}
		problem(ctx, 503, "overloaded", "not-applied")
		return true
	}})
	k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
		k.elect(k.nodes[1], 3)
		return hangUp(ctx)
	}})

	resp := do(t, client(t), "PUT", p.url("/kv/a"), "x")
	wantStatus(t, resp, 200)
	wantOutcome(t, resp, "")
	k.once(t, "/kv/a", 5)
}

// If the client disconnects while its write is waiting to be replayed, the write is dropped and its
// sequence number is released.
func TestLeavingEndsADoubt(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	p := k.start(t, config(k.nodes...))
	k.fail(k.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		k.nodes[0].follow(3)
		return hangUp(ctx)
	}})

	conn := dial(t, p.Addr())
	write(t, conn, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the write to be held", func() bool { s := p.Status(); return s.Held.Now == 1 && s.Session.Doubts == 1 && s.Leader == "" })

	_ = conn.Close()
	k.elect(k.nodes[1], 4) // no need to wait, since the balancer checks for a disconnect before replaying
	eventually(t, "the write to be dropped", func() bool { s := p.Status(); return s.Session.InFlight == 0 && s.Held.Dropped == 1 })

	k.locked(func() {
		wantEqual(t, "attempts", k.arrived["/kv/a"], 1)
		wantEqual(t, "executions", k.executed["/kv/a"], 0)
	})
}

// A client that half-closes its connection is treated as disconnected, but must still be told that
// the outcome is unknown.
func TestHalfClosedClientInDoubtGetsTheOutcome(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	p := k.start(t, config(k.nodes...))
	k.fail(k.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		k.nodes[0].follow(3)
		return hangUp(ctx)
	}})

	conn := dial(t, p.Addr())
	write(t, conn, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the write to be held", func() bool { s := p.Status(); return s.Held.Now == 1 && s.Session.Doubts == 1 })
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
	k := startKeepers(t)
	k.locked(func() { k.slots = 4 }) // few enough that writes have to wait for a slot
	p := k.start(t, config(k.nodes...))

	release := make(chan struct{})
	t.Cleanup(func() { close(release) })
	kinds := []func(*fasthttp.RequestCtx) bool{
		hangUp,
		func(*fasthttp.RequestCtx) bool { <-release; return true },
		func(ctx *fasthttp.RequestCtx) bool {
			ctx.Response.Header.Del("Dengine-Sequence")
			problem(ctx, 504, "outcome_unknown", "unknown")
			return true
		},
	}

	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() {
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for term, lead := uint64(3), 0; ; term++ {
			select {
			case <-tick.C:
			case <-stop:
				for _, n := range k.nodes {
					k.fail(n, fault{})
				}
				k.elect(k.nodes[0], term)
				return
			}

			kind := kinds[rand.IntN(len(kinds))]
			k.fail(k.nodes[lead], []fault{{before: kind}, {after: kind}}[rand.IntN(2)])
			old := k.nodes[lead]
			lead = (lead + 1 + rand.IntN(2)) % 3
			k.fail(k.nodes[lead], fault{})
			k.nodes[lead].lead(term)
			if rand.IntN(2) == 0 {
				old.follow(term)
			}
		}
	})

	const clients = 32
	each := repetitions(12)
	var writers sync.WaitGroup
	for w := range clients {
		c := client(t)
		writers.Go(func() {
			for i := range each {
				path := fmt.Sprintf("/kv/%d-%d", w, i)
				checkEchoesPath(t, c, p, "PUT", path, "x")
			}
		})
	}
	writers.Wait()
	close(stop)
	wg.Wait()

	k.locked(func() {
		for w := range clients {
			for i := range each {
				if n := k.executed[fmt.Sprintf("/kv/%d-%d", w, i)]; n != 1 {
					t.Errorf("/kv/%d-%d was executed %d times, want once", w, i, n)
				}
			}
		}
	})

	s := p.Status()
	wantEqual(t, "sequence numbers in use", s.Session.InFlight, 0)
	wantAtLeast(t, "replays", s.Session.Replays, 1)
	wantAtLeast(t, "aborted connections", s.Session.BrokenOff, 1)
	t.Logf("session status: %+v", s.Session)
}

// A write that is silently lost is replayed without causing errors for any client.
func TestLostWriteIsSentAgain(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("the test sends 1,200 sequential writes")
	}

	k := startKeepers(t)
	cfg := config(k.nodes...)
	cfg.BackendTimeout, cfg.HoldTimeout = 9*time.Second, 3*time.Second // the same ratio as the defaults, 30 s and 10 s
	p := k.start(t, cfg)

	release := make(chan struct{})
	t.Cleanup(func() { close(release) })
	var hung atomic.Int64
	k.fail(k.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		if string(ctx.Path()) == "/kv/lost" && hung.Add(1) == 1 {
			<-release
			return true
		}
		return false
	}})

	lost := async(client(t), "PUT", p.url("/kv/lost"), "x")
	eventually(t, "the write to hang", func() bool { return hung.Load() > 0 })
	c := client(t)
	for i := range 1200 {
		if r := do(t, c, "PUT", p.url(fmt.Sprintf("/kv/%d", i)), "x"); r.status != 200 {
			t.Errorf("write %d: got %+v, want 200", i, r)
			break
		}
	}

	if r := await(t, lost); r.status != 200 {
		t.Errorf("lost write: got %+v, want 200", r)
	}
}
