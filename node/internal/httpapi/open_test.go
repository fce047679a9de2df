package httpapi

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// If a port is taken, Open returns an error, and releases the data directory and the other ports.
func TestOpenWithAPortInUse(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	cfg, ports := engine.DefaultConfig(), DefaultConfig()
	cfg.ID, cfg.DataDir, cfg.RaftListen = "n1", filepath.Join(t.TempDir(), "n1"), "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{ID: "n1", Raft: "n1.test:9081"}}
	ports.Listen, ports.HealthListen = taken.Addr().String(), harness.FreePorts(t, 1)[0]
	if _, err := Open(cfg, ports, nil); err == nil || !strings.Contains(err.Error(), "open the HTTP port") {
		t.Fatalf("Open with a port in use: got %v, want an error about the HTTP port", err)
	}
	ports.Listen = "127.0.0.1:0"
	s, err := Open(cfg, ports, nil)
	if err != nil {
		t.Fatalf("Open with a free port after the failure: got %v, want no error", err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

// With the setting hosts, both ports reject other names in the Host header, which are those of web
// sites after DNS rebinding.
func TestForeignHost(t *testing.T) {
	t.Parallel()
	cfg, ports := engine.DefaultConfig(), DefaultConfig()
	cfg.ID, cfg.DataDir, cfg.RaftListen = "n1", t.TempDir(), "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{ID: "n1", Raft: "n1.test:9081"}}
	ports.Listen, ports.HealthListen, ports.Hosts = "127.0.0.1:0", "127.0.0.1:0", []string{"n1.test"}
	s, err := Open(cfg, ports, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	c := clientOf(t, s)
	for _, path := range []string{"/kv/a?consistency=eventual", c.health("/livez")} {
		for host, rejected := range map[string]bool{"localhost": false, "n1.test": false, "evil.example": true} {
			if a := c.do("GET", path, "", "Host: "+host); (a.Status == 403) != rejected {
				t.Errorf("GET %s with Host %s: got %d %s, want 403: %v", path, host, a.Status, a.Body, rejected)
			}
		}
	}
}
