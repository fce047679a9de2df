package consensus_test

import (
	"bytes"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// tryRestore restores a backup with cfg, but into a new directory.
func tryRestore(t *testing.T, cfg engine.Config, saved []byte) error {
	t.Helper()
	cfg.DataDir = t.TempDir()
	_, err := recovery.Restore(t.Context(), cfg, bytes.NewReader(saved), nil)
	return err
}

// tryRecover recovers the stopped node that cfg describes.
func tryRecover(t *testing.T, cfg engine.Config) error {
	t.Helper()
	s, err := recovery.OpenSurvivor(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	_, err = s.Recover(t.Context())
	return err
}

func TestRunningClusterIsDetectedWithoutValidCertificates(t *testing.T) {
	t.Parallel()
	dir, configure := issueCertificates(t)
	c := startCluster(t, 3, clustertest.Timeouts10s, configure)
	saved := c.backup(0)
	c.Stop(0)

	foreign, _ := issueCertificates(t)
	longAgo := time.Now().AddDate(-20, 0, 0)
	if _, err := certs.Issue(dir, longAgo, false, certs.Host{Kind: certs.Node, Name: "expired"}); err != nil {
		t.Fatal(err)
	}

	cfg := c.Configs[0]
	for name, path := range map[string]string{
		"missing": "",
		"expired": filepath.Join(dir, "expired"),
		"foreign": filepath.Join(foreign, "n1"),
	} {
		cfg.Certs = path
		wantErrorIs(t, "Restore with "+name+" certificates", tryRestore(t, cfg, saved), recovery.ErrMemberRunning)
		wantErrorContains(t, "Recover with "+name+" certificates", tryRecover(t, cfg), "needs --config and valid certificates")
	}

	c.Stop(1)
	c.Stop(2)
	cfg.Certs = ""
	if err := tryRecover(t, cfg); err != nil {
		t.Errorf("Recover without certificates, after every node has stopped: %v", err)
	}
}

// Fencing goes by address, so a new name does not make a restore harmless.
func TestRestoreUnderNewNameFailsWhileClusterIsRunning(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 4, clustertest.Timeouts10s)
	saved := c.backup(0)
	for i := range c.Nodes {
		c.waitForMember(i, true)
	}
	c.Stop(0)

	cfg := c.Configs[0]
	cfg.Name = "new"
	cfg.InitialCluster = slices.Clone(cfg.InitialCluster)
	cfg.InitialCluster[0].Name = cfg.Name

	want := fmt.Sprintf("n2 at %s, n3 at %s and n4 at %s are still running", c.Member(1).Raft, c.Member(2).Raft, c.Member(3).Raft)
	for range 10 { // the nodes respond in any order
		wantErrorContains(t, "Restore under a new name", tryRestore(t, cfg, saved), want)
	}
}

// The pattern db{1..3} makes db4 a future member, but that host may run another cluster.
func TestRestoreIgnoresNeighbouringCluster(t *testing.T) {
	t.Parallel()
	dir, configure := issueCertificates(t)
	neighbour := startCluster(t, 1, configure)
	saved := neighbour.backup(neighbour.Leader())

	cfg := neighbour.Configs[0]
	cfg.Name = "n2"
	cfg.FutureMembers = cfg.InitialCluster
	cfg.InitialCluster = []consensus.Member{{Name: cfg.Name, Raft: harness.FreePorts(t, 1)[0]}}
	for _, cfg.Certs = range []string{"", filepath.Join(dir, cfg.Name)} {
		if err := tryRestore(t, cfg, saved); err != nil {
			t.Errorf("Restore with the certificates %q: %v", cfg.Certs, err)
		}
	}
}

func TestRestoreAndRecoveryIgnoreEmptyNodesAndOtherServers(t *testing.T) {
	t.Parallel()
	_, configure := issueCertificates(t)
	c := startCluster(t, 2, clustertest.Timeouts10s, configure)
	saved := c.backup(0)
	c.Stop(0)
	c.wipe(1)
	c.Start(1)

	webServer := httptest.NewTLSServer(http.NotFoundHandler())
	defer webServer.Close()

	// A proxy in front of a dead node accepts connections and then closes them.
	proxy := httptest.NewUnstartedServer(http.NotFoundHandler())
	proxy.Config.ConnState = func(conn net.Conn, _ http.ConnState) { conn.Close() }
	proxy.Start()
	defer proxy.Close()

	cfg := c.Configs[0]
	cfg.InitialCluster = slices.Concat(cfg.InitialCluster, []consensus.Member{
		{Name: "n3", Raft: webServer.Listener.Addr().String()},
		{Name: "n4", Raft: proxy.Listener.Addr().String()},
	})
	if err := tryRestore(t, cfg, saved); err != nil {
		t.Errorf("Restore: %v", err)
	}
	if err := tryRecover(t, cfg); err != nil {
		t.Errorf("Recover: %v", err)
	}
}
