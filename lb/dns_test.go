package lb_test

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// fakeDNS is a resolver that returns the same result for every name.
type fakeDNS struct {
	mu      sync.Mutex
	ips     []string
	err     error
	lookups atomic.Int64
}

func (dns *fakeDNS) lookUp(context.Context, string, string) (ips []netip.Addr, err error) {
	dns.mu.Lock()
	defer dns.mu.Unlock()
	dns.lookups.Add(1)
	for _, ip := range dns.ips {
		ips = append(ips, netip.MustParseAddr(ip))
	}
	return ips, dns.err
}

// set changes the lookup result and waits until the balancer has processed it.
func (dns *fakeDNS) set(t *testing.T, err error, ips ...string) {
	t.Helper()
	dns.mu.Lock()
	dns.ips, dns.err = ips, err
	seen := dns.lookups.Load()
	dns.mu.Unlock()
	eventually(t, "two more DNS lookups", func() bool { return dns.lookups.Load() >= seen+2 })
}

// startNamedService starts a server on all local addresses and returns a configuration that refers
// to it as service.test. The name does not resolve initially. serve is passed the IP address on
// which each request arrived.
func startNamedService(t *testing.T, serve func(ip string, ctx *fasthttp.RequestCtx)) (lb.Config, *fakeDNS) {
	t.Helper()
	ln, err := net.Listen("tcp4", ":0")
	if err != nil {
		t.Fatal(err)
	}

	server := &fasthttp.Server{Logger: nopLogger{}, Handler: func(ctx *fasthttp.RequestCtx) {
		ctx.SetConnectionClose()
		serve(ctx.LocalIP().String(), ctx)
	}}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(ln) })
	t.Cleanup(func() { _ = ln.Close(); serving.Wait() })

	_, port, _ := net.SplitHostPort(ln.Addr().String())
	dns := &fakeDNS{err: &net.DNSError{Err: "no such host", IsNotFound: true}}
	cfg := config()
	cfg.Checks.PrimaryPath = "/primary"
	cfg.Backends = []lb.Backend{{HTTP: "service.test:" + port}}
	lb.Tune(&cfg).Lookup = dns.lookUp
	return cfg, dns
}

// Each address that a name resolves to becomes a backend. The backends track DNS changes and
// survive a DNS outage.
func TestEachDNSAddressBecomesBackend(t *testing.T) {
	t.Parallel()
	const a, b, c = "127.0.0.11", "127.0.0.12", "127.0.0.13"
	var bDown, cFollows atomic.Bool
	cfg, dns := startNamedService(t, func(ip string, ctx *fasthttp.RequestCtx) {
		ctx.SetBodyString(ip)
		follows := ip == b || (ip == c && cFollows.Load())
		if ip == b && bDown.Load() {
			ctx.SetStatusCode(http.StatusInternalServerError)
		} else if follows && string(ctx.Path()) == "/primary" {
			ctx.SetStatusCode(http.StatusServiceUnavailable)
		}
	})
	bal := startBalancer(t, cfg)

	checkBackends := func(when string, want ...string) {
		t.Helper()
		bal.waitForReaders(t, len(want))
		if got := bal.sampleReaders(t); !slices.Equal(got, want) {
			t.Fatalf("%s: requests went to %v, want %v", when, got, want)
		}
		if got := bal.Status().Backends; len(got) != len(want) {
			t.Fatalf("%s: got %d backends, want %d: %+v", when, len(got), len(want), got)
		}
	}

	deleted := dns.err
	eventually(t, "the DNS error to be reported", func() bool { return bal.Status().Backends[0].Reason == deleted.Error() })
	dns.set(t, nil, c)
	checkBackends("one address", c)
	dns.set(t, nil, a)
	checkBackends("another address", a)
	if name := bal.Status().Backends[0].HTTP; name != cfg.Backends[0].HTTP {
		t.Errorf("address of the only backend = %q, want %q", name, cfg.Backends[0].HTTP)
	}

	cFollows.Store(true)
	dns.set(t, nil, c, "::1", a, b, a)
	checkBackends("three addresses", a, b, c)
	dns.set(t, nil, b, a)
	checkBackends("two addresses", a, b)

	bDown.Store(true)
	bal.waitForReaders(t, 1)
	dns.set(t, &net.DNSError{Err: "server misbehaving"})
	bDown.Store(false)
	checkBackends("the name server fails", a, b)

	dns.set(t, deleted)
	checkBackends("the name is deleted", a, b)
	bDown.Store(true)
	eventually(t, "the failing address to be dropped", func() bool { return len(bal.Status().Backends) == 1 })
}

// When several backends share a name, writes go to the address that reports being the primary.
func TestWritesReachLeaderWhenBackendsShareDNSName(t *testing.T) {
	t.Parallel()
	const leader = "127.0.0.12"
	cfg, dns := startNamedService(t, func(ip string, ctx *fasthttp.RequestCtx) {
		ctx.SetBodyString(ip)
		if string(ctx.Path()) == "/primary" && ip != leader {
			ctx.SetStatusCode(http.StatusServiceUnavailable)
		}
	})
	bal := startBalancer(t, cfg)
	dns.set(t, nil, "127.0.0.11", leader, "127.0.0.13")

	for range 6 {
		if resp := do(t, client(t), "POST", bal.url("/"), "x"); resp.body != leader {
			t.Errorf("write to backends that share a DNS name: got %+v, want body %s", resp, leader)
		}
	}
}

// A name shared by all nodes is used only for discovery, which must keep working even if every
// member moves.
func TestMembersAreDiscoveredThroughSharedDNSName(t *testing.T) {
	t.Parallel()
	for name, ips := range map[string][]string{
		"several addresses": {"127.0.0.11", "127.0.0.12"},
		"a virtual address": {"127.0.0.11"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var seed atomic.Pointer[fakeNode]
			cfg, dns := startNamedService(t, func(_ string, ctx *fasthttp.RequestCtx) {
				if string(ctx.Path()) == "/primary" {
					ctx.Response.Header.Set("Dengine-Node", "any")
					_ = json.NewEncoder(ctx).Encode(seed.Load().Report())
				}
			})
			cfg.Checks.PrimaryPath = ""
			bal := startBalancer(t, cfg)

			for term := range uint64(2) {
				nodes := startNodes(t)
				formCluster("x", nodes...)
				nodes[0].becomeLeader(2 + term)
				seed.Store(nodes[0])
				dns.set(t, nil, ips...)

				eventually(t, "the members to be discovered", func() bool {
					return slices.EqualFunc(bal.Status().Backends, nodes, func(be lb.BackendStatus, n *fakeNode) bool {
						return be.HTTP == n.http && be.Ready
					})
				})
				if resp := do(t, client(t), "PUT", bal.url("/kv/a"), "x"); resp.body != "n1" {
					t.Errorf("write after discovering the members: got %+v, want body n1", resp)
				}
			}
		})
	}
}
