package lb_test

import (
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

// configWithDefaultTimeouts is like config but uses the production timeouts, except for the hold
// timeout.
func defaultTimeouts(nodes ...*node) lb.Config {
	cfg := config(nodes...)
	defaults := lb.DefaultConfig()
	cfg.Checks = defaults.Checks
	cfg.ConnectTimeout = defaults.ConnectTimeout
	lb.Tune(&cfg).ReadAttemptTimeout = lb.Tune(&defaults).ReadAttemptTimeout
	return cfg
}

// addRelays puts both of n's ports behind relays and returns the network that controls them.
func behindRelays(t *testing.T, n *node) *relay.Network {
	t.Helper()
	network := relay.New(func(string) bool { return false })
	t.Cleanup(network.Close)
	ports := harness.FreePorts(t, 2)
	network.Add(n.id, relay.Clients, ports[0], n.http)
	network.Add(n.id, relay.Probers, ports[1], n.health)
	n.http = ports[0]
	n.health = ports[1]
	return network
}

// A node remains usable even if every health check or TLS handshake takes longer than the
// configured timeout.
func TestSlowLinkToANode(t *testing.T) {
	t.Parallel()
	for _, slowEnd := range []string{relay.Clients, relay.Probers} {
		t.Run(slowEnd, func(t *testing.T) {
			t.Parallel()
			dir, of := certify(t)
			k := startKeepers(t)
			n := k.nodes[0]
			n.http = behindTLS(t, of("n1"), "127.0.0.1", n.http)
			n.set(func(r *healthcheck.Report) { r.TLS = true })
			behindRelays(t, n).Slow(400*time.Millisecond, relay.Both(n.id, slowEnd)...)

			cfg := defaultTimeouts(n)
			cfg.Certs = filepath.Join(dir, "lb")
			cfg.TLS = "both"
			p := start(t, cfg)

			tooLongForAMux := strings.Repeat("x", 20_000)
			if r := do(t, client(t), "PUT", p.url("/kv/a"), tooLongForAMux); r.status != 200 {
				t.Fatalf("write: got %+v, want status 200", r)
			}
			if r := do(t, client(t), "GET", p.url("/kv/a"), ""); r.status != 200 {
				t.Fatalf("read: got %+v, want status 200", r)
			}

			eventually(t, "the muxes to open", p.HasMuxes)
			var downAt time.Time
			eventually(t, "the node to stay up for several checks", func() bool {
				if downAt.IsZero() || !p.Status().Backends[0].Up {
					downAt = time.Now()
				}
				return time.Since(downAt) > 4*time.Second
			})
		})
	}
}

// On slow disks, opening a session is as slow as any other write. Writes must wait for it, because
// they could not survive a failover without a sequence number.
func TestSessionOpensOnSlowDisks(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	leader := k.nodes[0]
	leader.answer(func(ctx *fasthttp.RequestCtx) {
		if ctx.IsPost() {
			<-time.After(3 * time.Second)
		}
		k.serve(leader, ctx)
	})
	p := start(t, defaultTimeouts(k.nodes...))

	if r := do(t, client(t), "PUT", p.url("/kv/a"), "x"); r.status != 200 {
		t.Fatalf("write: got %+v, want status 200", r)
	}
	k.locked(func() {
		wantEqual(t, "sessions opened", len(k.opened), 1)
		wantEqual(t, "writes without a sequence number", k.plain["/kv/a"], 0)
	})
}

// When every node slows down, only the first few reads should be sent twice.
func TestSlowClusterGetsEachReadOnce(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	var arrived atomic.Int64
	for _, n := range k.nodes {
		k.reads(n, func(ctx *fasthttp.RequestCtx) {
			if string(ctx.Path()) == "/kv/a" {
				arrived.Add(1)
			}
			<-time.After(800 * time.Millisecond)
		})
	}

	cfg := defaultTimeouts(k.nodes...)
	lb.AlwaysMux(&cfg)
	p := k.start(t, cfg)

	c := client(t)
	eventually(t, "two rounds of reads in which none is sent twice", func() bool {
		arrived.Store(0)
		for range 2 {
			var replies []<-chan reply
			for range k.nodes {
				replies = append(replies, async(c, "GET", p.url("/kv/a"), ""))
			}
			for _, ch := range replies {
				if r := await(t, ch); r.status != 200 {
					t.Fatalf("write: got %+v, want status 200", r)
				}
			}
		}
		return arrived.Load() == int64(2*len(k.nodes))
	})
}

// Reads should fail over from an unresponsive node within 0.6 s. A busy machine can delay any one
// run, so the test retries until a run is fast enough.
func TestReadsLeaveASilentNodeSoon(t *testing.T) {
	t.Parallel()
	for name, muxFrom := range map[string]int{"on a mux": 1, "on a dedicated connection": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			network := behindRelays(t, k.nodes[1])
			cfg := defaultTimeouts(k.nodes...)
			lb.Tune(&cfg).MuxFrom = muxFrom

			c := client(t)
			eventually(t, "reads to fail over within 600ms", func() bool {
				p := k.start(t, cfg)
				defer p.stop()
				eventually(t, "the muxes to open", func() bool { return muxFrom == 0 || p.HasMuxes() })

				heal := network.Isolate("n2")
				defer heal()
				began := time.Now()
				for range k.nodes {
					if r := do(t, c, "GET", p.url("/kv/a"), ""); r.status != 200 {
						t.Fatalf("read: got %+v, want status 200", r)
					}
				}
				return time.Since(began) < 600*time.Millisecond
			})
		})
	}
}
