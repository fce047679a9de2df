package lb_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/netfault"
	"github.com/valyala/fasthttp"
)

// configWithDefaultTimeouts is like config but uses the production timeouts, except for the hold
// timeout.
func configWithDefaultTimeouts(nodes ...*fakeNode) lb.Config {
	cfg := config(nodes...)
	defaults := lb.DefaultConfig()
	cfg.Checks = defaults.Checks
	cfg.ConnectTimeout = defaults.ConnectTimeout
	lb.Tune(&cfg).ReadAttemptTimeout = lb.Tune(&defaults).ReadAttemptTimeout
	return cfg
}

// addRelays puts both of n's ports behind relays and returns the network that controls them.
func addRelays(t *testing.T, n *fakeNode) *netfault.Network {
	t.Helper()
	network := netfault.New(func(string) bool { return false })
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
func TestNodeOnSlowLinkStaysUp(t *testing.T) {
	t.Parallel()
	for _, slowEnd := range []string{relay.Clients, relay.Probers} {
		t.Run(slowEnd, func(t *testing.T) {
			t.Parallel()
			dir, serverTLS := issueCerts(t)
			dc := startDedupCluster(t)
			n := dc.nodes[0]
			n.http = startTLSProxy(t, serverTLS("n1"), "127.0.0.1", n.http)
			n.update(func(r *healthcheck.Report) { r.TLS = true })
			addRelays(t, n).Slow(400*time.Millisecond, relay.Both(n.id, slowEnd)...)

			cfg := configWithDefaultTimeouts(n)
			cfg.Certs = filepath.Join(dir, "lb")
			cfg.TLS = "both"
			bal := startBalancer(t, cfg)

			tooLargeForMux := strings.Repeat("x", 20_000)
			if r := do(t, client(t), "PUT", bal.url("/kv/a"), tooLargeForMux); r.status != 200 {
				t.Fatalf("write over a slow link: got %+v, want status 200", r)
			}
			if r := do(t, client(t), "GET", bal.url("/kv/a"), ""); r.status != 200 {
				t.Fatalf("read over a slow link: got %+v, want status 200", r)
			}

			eventually(t, "the multiplexed connections to open", bal.HasMuxes)
			var downAt time.Time
			eventually(t, "the node to stay up for several checks", func() bool {
				if downAt.IsZero() || !bal.Status().Backends[0].Up {
					downAt = time.Now()
				}
				return time.Since(downAt) > 4*time.Second
			})
		})
	}
}

// On slow disks, opening a session is as slow as any other write. Writes must wait for it, because
// they could not survive a failover without a sequence number.
func TestBalancerOpensSessionEvenIfNodesHaveSlowDisks(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	leader := dc.nodes[0]
	leader.setHandler(func(ctx *fasthttp.RequestCtx) {
		if ctx.IsPost() {
			<-time.After(3 * time.Second)
		}
		dc.serve(leader, ctx)
	})
	bal := startBalancer(t, configWithDefaultTimeouts(dc.nodes...))

	if resp := do(t, client(t), "PUT", bal.url("/kv/a"), "x"); resp.status != 200 {
		t.Fatalf("write to a cluster with slow disks: got %+v, want status 200", resp)
	}
	dc.withLock(func() {
		wantEqual(t, "sessions opened", len(dc.opened), 1)
		wantEqual(t, "writes without a sequence number", dc.unnumbered["/kv/a"], 0)
	})
}

// When every node slows down, only the first few reads should be sent twice.
func TestBalancerStopsResendingReadsWhenAllNodesAreSlow(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	var arrived atomic.Int64
	for _, n := range dc.nodes {
		dc.setReadHandler(n, func(ctx *fasthttp.RequestCtx) {
			if string(ctx.Path()) == "/kv/a" {
				arrived.Add(1)
			}
			<-time.After(800 * time.Millisecond)
		})
	}

	cfg := configWithDefaultTimeouts(dc.nodes...)
	lb.AlwaysMux(&cfg)
	bal := dc.startBalancer(t, cfg)

	c := client(t)
	eventually(t, "two rounds of reads in which none is sent twice", func() bool {
		arrived.Store(0)
		for range 2 {
			var replies []<-chan response
			for range dc.nodes {
				replies = append(replies, doAsync(c, "GET", bal.url("/kv/a"), ""))
			}
			for _, ch := range replies {
				if resp := await(t, ch); resp.status != 200 {
					t.Fatalf("read from a slow cluster: got %+v, want status 200", resp)
				}
			}
		}
		return arrived.Load() == int64(2*len(dc.nodes))
	})
}

// Reads should fail over from an unresponsive node within twice its timeout, which is 0.3 s unless
// slow health checks have raised it. A busy machine can delay any one run, so the test retries
// until a run is fast enough.
func TestReadsFailOverQuicklyFromUnresponsiveNode(t *testing.T) {
	t.Parallel()
	for name, muxFrom := range map[string]int{"on a mux": 1, "on a dedicated connection": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			network := addRelays(t, dc.nodes[1])
			cfg := configWithDefaultTimeouts(dc.nodes...)
			lb.Tune(&cfg).MuxThreshold = muxFrom

			c := client(t)
			harness.Eventually(t, "reads to fail over in time", func() error {
				bal := dc.startBalancer(t, cfg)
				defer bal.stop()
				eventually(t, "the multiplexed connections to open", func() bool { return muxFrom == 0 || bal.HasMuxes() })

				heal := network.Isolate("n2")
				defer heal()

				limit := 2 * bal.AdaptedTimeout(dc.nodes[1].http, 300*time.Millisecond)
				start := time.Now()
				for range dc.nodes {
					if resp := do(t, c, "GET", bal.url("/kv/a"), ""); resp.status != 200 {
						t.Fatalf("read while n2 is unreachable: got %+v, want status 200", resp)
					}
				}
				if took := time.Since(start); took >= limit {
					return fmt.Errorf("the reads took %v, want less than %v", took, limit)
				}
				return nil
			})
		})
	}
}
