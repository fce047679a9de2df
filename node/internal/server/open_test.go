package server_test

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// If a port is already in use, Open must fail and release the data directory and any other ports.
func TestServerCleansUpIfItsPortIsInUse(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()

	cfg, ports := engine.DefaultConfig(), server.DefaultConfig()
	cfg.Name, cfg.DataDir, cfg.RaftListen = "n1", filepath.Join(t.TempDir(), "n1"), "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{Name: "n1", Raft: "n1.test:9081"}}
	ports.Listen, ports.HealthListen = taken.Addr().String(), harness.FreePorts(t, 1)[0]
	if _, err := server.Open(cfg, ports, nil); err == nil || !strings.Contains(err.Error(), "open the HTTP port (--http-listen)") {
		t.Fatalf("Open with a port in use: got %v, want an error about the HTTP port", err)
	}

	ports.Listen = "127.0.0.1:0"
	s, err := server.Open(cfg, ports, nil)
	if err != nil {
		t.Fatalf("retrying Open with a free port: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

// To protect against DNS rebinding, the API and health ports reject hosts that are not listed in
// allowed-hosts.
func TestDisallowedHostHeaderIsRejected(t *testing.T) {
	t.Parallel()
	cfg, ports := engine.DefaultConfig(), server.DefaultConfig()
	cfg.Name, cfg.DataDir, cfg.RaftListen = "n1", t.TempDir(), "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{Name: "n1", Raft: "n1.test:9081"}}
	ports.Listen, ports.HealthListen, ports.AllowedHosts = "127.0.0.1:0", "127.0.0.1:0", []string{"n1.test"}
	s, err := server.Open(cfg, ports, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	c := clustertest.NewClient(t, s)
	for _, path := range []string{"/kv/a?consistency=eventual", c.Health("/livez")} {
		for host, rejected := range map[string]bool{"localhost": false, "n1.test": false, "evil.example": true} {
			if resp := c.Do("GET", path, "", "Host: "+host); (resp.Status == 403) != rejected {
				t.Errorf("GET %s with Host %s returned %d %s (should be 403: %v)", path, host, resp.Status, resp.Body, rejected)
			}
		}
	}
}

// A node that exposes a port to other hosts without TLS still starts, but logs a warning that
// mentions both fixes. The health port is exempt. The test also checks that the admin port applies
// the same Host filter as the others.
func TestWarnsAboutExposedPortsWithoutTLS(t *testing.T) {
	t.Parallel()
	const local, public = "127.0.0.1:0", ":0"
	adminAddr := harness.FreePorts(t, 1)[0]
	_, port, _ := net.SplitHostPort(adminAddr) // FreePorts returns valid addresses

	for _, tt := range []struct {
		raft, admin, api, health     string
		suppressWarning, wantWarning bool
	}{
		{raft: public, api: local, health: local, wantWarning: true},
		{raft: local, admin: ":" + port, api: local, health: local, wantWarning: true},
		{raft: local, api: public, health: local, wantWarning: true},
		{raft: local, admin: adminAddr, api: local, health: public},
		{raft: public, admin: ":" + port, api: public, health: public, suppressWarning: true},
	} {
		core, logs := observer.New(zap.WarnLevel)
		cfg := engine.DefaultConfig()
		cfg.Name, cfg.DataDir, cfg.InitialCluster = "n1", t.TempDir(), []consensus.Member{{Name: "n1", Raft: "127.0.0.1:1"}}
		cfg.RaftListen, cfg.AdminListen, cfg.NoInsecureWarning = tt.raft, tt.admin, tt.suppressWarning
		ports := server.Config{Listen: tt.api, HealthListen: tt.health, Connections: 1, AllowedHosts: []string{"n1.example"}}
		s, err := server.Open(cfg, ports, zap.New(core))
		if err != nil {
			t.Fatal(err)
		}

		outputs := map[string]string{"log": fmt.Sprint(logs.All()), "status": fmt.Sprint(s.Node.Status().Warnings)}
		for source, text := range outputs {
			warned := strings.Contains(text, "dengine-node certs") && strings.Contains(text, "set no-insecure-warning")
			if warned != tt.wantWarning {
				t.Errorf("case %+v: the node's %s warns about exposed ports = %v, want %v:\n%s", tt, source, warned, tt.wantWarning, text)
			}
		}

		if tt.admin != "" {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+adminAddr+admin.PathBackup, nil)
			if err != nil {
				t.Fatal(err)
			}
			req.Host = "evil.example"
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusForbidden {
				t.Errorf("admin request with a disallowed Host: status = %s, want 403", resp.Status)
			}
		}

		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
}
