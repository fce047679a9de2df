package lb_test

import (
	"bufio"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
)

func TestRequestsFailFastIfBackendTypeIsMisconfigured(t *testing.T) {
	t.Parallel()
	forgotten, _ := startService(t, 2, func(int, string) int { return 200 })
	forgotten.Checks.PrimaryPath = ""
	superfluous := config(startNodes(t)...)
	superfluous.Checks.PrimaryPath = "/primary"

	for advice, cfg := range map[string]lb.Config{"pass --primary-path": forgotten, "remove --primary-path": superfluous} {
		t.Run(advice, func(t *testing.T) {
			cfg.HoldTimeout = time.Hour // the client times out if its request is held
			bal, logs := startWithLogs(t, cfg)

			for _, method := range []string{"GET", "PUT"} {
				resp := do(t, client(t), method, bal.url("/a"), "")
				if resp.status != http.StatusServiceUnavailable {
					t.Fatalf("%s to the wrong type of backend: status = %d, want 503", method, resp.status)
				}
				if !strings.Contains(resp.body, advice) {
					t.Errorf("%s: body = %s, want it to contain %q", method, resp.body, advice)
				}
			}

			bal.waitUntilNotReady(t, advice)
			entries := logs.FilterMessage("backend is out of rotation").All()
			if len(entries) == 0 {
				t.Fatal("the log has no \"backend is out of rotation\" entry")
			}
			if reason := entries[len(entries)-1].ContextMap()["reason"].(string); !strings.Contains(reason, advice) {
				t.Errorf("logged reason = %q, want it to contain %q", reason, advice)
			}
		})
	}
}

func TestWritesForAnotherServiceDoNotGoToStrayRaftNode(t *testing.T) {
	t.Parallel()
	stray := startNode(t, "stray")
	stray.becomeLeader(2)
	cfg, posts := startService(t, 1, func(int, string) int { return 200 })
	cfg.Backends = append(cfg.Backends, config(stray).Backends...)
	bal := startBalancer(t, cfg)
	eventually(t, "the stray node to be checked", func() bool { return bal.backend("stray").State != "unchecked" })

	do(t, client(t), "POST", bal.url("/order"), "x")
	if got := posts[0].Load(); got != 1 {
		t.Errorf("the service received %d writes, want 1", got)
	}
}

// tlsDetector starts a server, and returns a function that checks that its first connection uses TLS.
func tlsDetector(t *testing.T) (addr string, check func(port string)) {
	t.Helper()
	firstByte := make(chan byte, 1)
	addr = rawBackend(t, func(_ net.Conn, r *bufio.Reader) {
		b, _ := r.ReadByte() // rawBackend has already buffered it
		select {
		case firstByte <- b:
		default:
		}
	})

	return addr, func(port string) {
		t.Helper()
		const handshakeRecord = 22 // RFC 8446, section 5.1
		eventually(t, "a connection to the "+port, func() bool { return len(firstByte) > 0 })
		if got := <-firstByte; got != handshakeRecord {
			t.Errorf("first byte on the %s = %q, want a TLS handshake", port, got)
		}
	}
}

func TestFirstConnectionToNodeUsesTLS(t *testing.T) {
	t.Parallel()
	dir, _ := issueCerts(t)
	api, checkAPI := tlsDetector(t)
	health, checkHealth := tlsDetector(t)

	cfg := config()
	cfg.Certs = filepath.Join(dir, "lb")
	cfg.Backends = []lb.Backend{{HTTP: api, Health: health}}
	startBalancer(t, cfg)

	checkHealth("health port")
	checkAPI("API port")
}

func TestDiscoveredNodesInheritHTTPSFromConfiguredNode(t *testing.T) {
	t.Parallel()
	dir, serverTLS := issueCerts(t)
	api, checkAPI := tlsDetector(t)
	health, checkHealth := tlsDetector(t)

	seed := startNode(t, "n1")
	seed.http = startTLSProxy(t, serverTLS("n1"), "127.0.0.1", seed.http)
	seed.health = startTLSProxy(t, serverTLS("n1"), "127.0.0.1", seed.health)
	discovered := startNode(t, "n2")
	discovered.http = api
	discovered.health = health
	formCluster("x", seed, discovered)
	seed.becomeLeader(2)

	cfg := config()
	cfg.Certs = filepath.Join(dir, "lb")
	cfg.TLS = "off"
	cfg.Backends = []lb.Backend{{HTTP: "https://" + seed.http, Health: "https://" + seed.health}}
	startBalancer(t, cfg)

	checkHealth("discovered health port")
	checkAPI("discovered API port")
}
