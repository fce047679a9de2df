package consensus_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

func TestDataDirIsGuarded(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	reject := func(what string, cfg engine.Config, want ...string) {
		t.Helper()
		n, err := clustertest.Open(cfg, clustertest.Quiet(t))
		if err == nil {
			n.Close()
			t.Errorf("%s: Open succeeded, want an error", what)
			return
		}
		for _, s := range want {
			if !strings.Contains(err.Error(), s) {
				t.Errorf("%s: the error %q does not contain %q", what, err, s)
			}
		}
	}
	reject("in use", c.Configs[0], "is in use by process "+fmt.Sprint(os.Getpid()))
	c.Stop(0)
	other := c.Configs[0]
	other.DataDir = c.Configs[1].DataDir
	c.Stop(1)
	reject("another node's", other, "belongs to node n2, not to n1")
	other = c.Configs[0]
	other.LogStore = otherStore(consensus.DefaultLogStore)
	reject("with another log store", other, fmt.Sprintf("has its log in %s, not in %s", consensus.DefaultLogStore, other.LogStore))
	log := map[consensus.LogStore]string{raftlog.Bolt: "raft.db", raftlog.WAL: "wal"}[consensus.DefaultLogStore]
	if err := os.RemoveAll(filepath.Join(c.Configs[0].DataDir, log)); err != nil {
		t.Fatal(err)
	}
	reject("without its log", c.Configs[0], log)
	if err := os.Remove(filepath.Join(c.Configs[1].DataDir, "node.json")); err != nil {
		t.Fatal(err)
	}
	reject("without its identity", c.Configs[1], "has a log but no", "node.json")
}

func otherStore(s consensus.LogStore) consensus.LogStore {
	if s == raftlog.Bolt {
		return raftlog.WAL
	}
	return raftlog.Bolt
}

// If the settings name no log store, an existing data directory keeps its log store, and a new one
// gets the default.
func TestDirectoryKeepsItsLogStore(t *testing.T) {
	t.Parallel()
	kept := otherStore(consensus.DefaultLogStore)
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.LogStore = kept })
	c.Stop(0)
	c.Configs[0].LogStore = ""
	c.Start(0)
	if got := c.Nodes[0].Status().Log.Store; got != string(kept) {
		t.Errorf("the log store is %s, want %s as before", got, kept)
	}
	if got := startCluster(t, 1).Nodes[0].Status().Log.Store; got != string(consensus.DefaultLogStore) {
		t.Errorf("a new directory has %s, want %s", got, consensus.DefaultLogStore)
	}
}

func TestLeaderWithoutQuorum(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, func(cfg *engine.Config) { cfg.WriteTimeout = 3 * time.Second })
	l := c.Leader()
	if a := c.Do("GET", c.Health(l, "/primary"), ""); a.Status != 200 || a.Header.Get("Dengine-Term") == "" {
		t.Fatalf("GET /primary at the leader: got %+v, want 200 with a term", a)
	}
	if a := c.Do("GET", c.Health(l, "/replica"), ""); a.Status != 503 {
		t.Errorf("GET /replica at the leader: got %+v, want 503", a)
	}
	for _, i := range c.Others(l) {
		c.Stop(i)
	}
	harness.Eventually(t, "the leader to stop reporting that it is primary", func() error {
		p, r := c.Do("GET", c.Health(l, "/primary"), ""), c.Do("GET", c.Health(l, "/replica"), "")
		if p.Status != 503 || r.Status != 503 {
			return fmt.Errorf("%+v %+v", p, r)
		}
		return nil
	})
	w := c.Do("PUT", c.API(l, "/kv/a"), "lonely")
	if w.Status < 500 {
		t.Errorf("PUT at a leader without a quorum: got %+v, want a status of 500 or more", w)
	}
	if w.Code() == "no_leader" && w.Header.Get("Dengine-Outcome") != "not-applied" {
		t.Errorf("PUT without a leader: got %+v, want the outcome not-applied", w)
	}
}

func TestLongPoll(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	f := c.Others(l)[0]
	now := c.Role(f, "")
	if again := c.Role(f, "?wait=20s&epoch=other"); again.Epoch != now.Epoch {
		t.Errorf("a request with another epoch got %+v, want %+v", again, now)
	}
	got := make(chan healthcheck.Report, 1)
	go func() { got <- c.Role(f, "?wait=60s&epoch="+now.Epoch) }()
	select {
	case r := <-got:
		t.Fatalf("the long poll returned %+v, want it to wait for a change", r)
	case <-time.After(300 * time.Millisecond):
	}
	c.Stop(l)
	select {
	case r := <-got:
		if r.Epoch == now.Epoch {
			t.Errorf("long poll after the leader stopped: got %+v, want a new epoch", r)
		}
	case <-time.After(harness.Patience):
		t.Fatal("a change of leader did not end the poll")
	}
	c.Leader()
	before := c.Role(f, "")
	c.Stop(f)
	c.Start(f)
	if r := c.Role(f, ""); strings.Split(r.Epoch, "-")[0] == strings.Split(before.Epoch, "-")[0] {
		t.Errorf("epoch after a restart: got %s, want another prefix than in %s", r.Epoch, before.Epoch)
	}
}

func TestHealthPort(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	f := c.Others(l)[0]
	cluster := c.Role(f, "").Cluster
	if len(cluster) != 32 {
		t.Errorf("cluster id in the role: got %q, want 32 characters", cluster)
	}
	for _, s := range []struct {
		i      int
		path   string
		status int
		says   string
	}{
		{l, "/primary", 200, `"role":"leader"`}, {l, "/replica", 503, "not_replica"},
		{f, "/primary", 503, "not_primary"}, {f, "/replica", 200, `"role":"follower"`},
		{f, "/replica?max_lag=5", 200, "follower"}, {f, "/replica?max_lag=x", 400, "max_lag"},
		{f, "/livez", 200, ""}, {f, "/readyz", 200, ""}, {l, "/readyz", 200, ""},
		{f, "/role?wait=soon", 400, "wait"}, {f, "/nothing", 404, "/primary"},
		{l, "/status", 200, `"data_dir"`}, {l, "/metrics", 200, "dengine_node_primary 1"},
		{f, "/metrics", 200, "dengine_node_replica 1"},
		{f, "/members", 200, `"cluster": "` + cluster}, {l, "/role", 200, `"cluster":"` + cluster}, {f, "/status", 200, `"cluster": "` + cluster},
	} {
		a := c.Do("GET", c.Health(s.i, s.path), "")
		if a.Status != s.status || !strings.Contains(a.Body, s.says) {
			t.Errorf("%s: %+v, want %d with %q", s.path, a, s.status, s.says)
		}
		if a.Header.Get("Dengine-Node") != c.Configs[s.i].ID || a.Header.Get("Dengine-Term") == "" || a.Header.Get("Dengine-Cluster") != cluster {
			t.Errorf("%s: got headers %v, want the node's id, a term and the cluster's id", s.path, a.Header)
		}
	}
	if a := c.Do("OPTIONS", c.Health(l, "/primary"), ""); a.Status != 200 {
		t.Errorf("OPTIONS /primary: got %+v, want 200", a)
	}
	if a := c.Do("POST", c.Health(l, "/primary"), ""); a.Status != 405 || a.Header.Get("Allow") != "GET, HEAD, OPTIONS" {
		t.Errorf("POST /primary: got %+v, want 405 that allows GET, HEAD, OPTIONS", a)
	}
}
