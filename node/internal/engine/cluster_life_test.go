package engine_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

func TestDataDirIsGuarded(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	reject := func(what string, cfg engine.Config, want ...string) {
		t.Helper()
		n, err := engine.Open(cfg, quiet(t))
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
	reject("in use", c.configs[0], "is in use by process "+fmt.Sprint(os.Getpid()))
	c.stop(0)
	other := c.configs[0]
	other.DataDir = c.configs[1].DataDir
	c.stop(1)
	reject("another node's", other, "belongs to node n2, not to n1")
	other = c.configs[0]
	other.LogStore = otherStore(engine.DefaultLogStore)
	reject("with another log store", other, fmt.Sprintf("has its log in %s, not in %s", engine.DefaultLogStore, other.LogStore))
	log := map[engine.LogStore]string{engine.LogStoreBolt: "raft.db", engine.LogStoreWAL: "wal"}[engine.DefaultLogStore]
	if err := os.RemoveAll(filepath.Join(c.configs[0].DataDir, log)); err != nil {
		t.Fatal(err)
	}
	reject("without its log", c.configs[0], log)
	if err := os.Remove(filepath.Join(c.configs[1].DataDir, "node.json")); err != nil {
		t.Fatal(err)
	}
	reject("without its identity", c.configs[1], "has a log but no", "node.json")
}

func otherStore(s engine.LogStore) engine.LogStore {
	if s == engine.LogStoreBolt {
		return engine.LogStoreWAL
	}
	return engine.LogStoreBolt
}

// If the settings name no log store, an existing data directory keeps its log store, and a new one
// gets the default.
func TestDirectoryKeepsItsLogStore(t *testing.T) {
	t.Parallel()
	kept := otherStore(engine.DefaultLogStore)
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.LogStore = kept })
	c.stop(0)
	c.configs[0].LogStore = ""
	c.start(0)
	if got := c.nodes[0].Status().Log.Store; got != string(kept) {
		t.Errorf("the log store is %s, want %s as before", got, kept)
	}
	if got := startCluster(t, 1).nodes[0].Status().Log.Store; got != string(engine.DefaultLogStore) {
		t.Errorf("a new directory has %s, want %s", got, engine.DefaultLogStore)
	}
}

// never fails the test if a condition becomes true within d.
func never(t *testing.T, d time.Duration, what string, happens func() bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	end := time.After(d)
	for {
		if happens() {
			t.Fatalf("%s", what)
		}
		select {
		case <-tick.C:
		case <-end:
			return
		}
	}
}

func TestLeaderWithoutQuorum(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, func(cfg *engine.Config) { cfg.WriteTimeout = 3 * time.Second })
	l := c.leader()
	if a := c.do("GET", c.health(l, "/primary"), ""); a.status != 200 || a.header.Get("Dengine-Term") == "" {
		t.Fatalf("GET /primary at the leader: got %+v, want 200 with a term", a)
	}
	if a := c.do("GET", c.health(l, "/replica"), ""); a.status != 503 {
		t.Errorf("GET /replica at the leader: got %+v, want 503", a)
	}
	for _, i := range c.others(l) {
		c.stop(i)
	}
	harness.Eventually(t, "the leader to stop reporting that it is primary", func() error {
		p, r := c.do("GET", c.health(l, "/primary"), ""), c.do("GET", c.health(l, "/replica"), "")
		if p.status != 503 || r.status != 503 {
			return fmt.Errorf("%+v %+v", p, r)
		}
		return nil
	})
	w := c.do("PUT", c.api(l, "/kv/a"), "lonely")
	if w.status < 500 {
		t.Errorf("PUT at a leader without a quorum: got %+v, want a status of 500 or more", w)
	}
	if w.code() == "no_leader" && w.header.Get("Dengine-Outcome") != "not-applied" {
		t.Errorf("PUT without a leader: got %+v, want the outcome not-applied", w)
	}
}

func TestLongPoll(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	f := c.others(l)[0]
	now := c.role(f, "")
	if again := c.role(f, "?wait=20s&epoch=other"); again.Epoch != now.Epoch {
		t.Errorf("a request with another epoch got %+v, want %+v", again, now)
	}
	got := make(chan healthcheck.Report, 1)
	go func() { got <- c.role(f, "?wait=60s&epoch="+now.Epoch) }()
	select {
	case r := <-got:
		t.Fatalf("the long poll returned %+v, want it to wait for a change", r)
	case <-time.After(300 * time.Millisecond):
	}
	c.stop(l)
	select {
	case r := <-got:
		if r.Epoch == now.Epoch {
			t.Errorf("long poll after the leader stopped: got %+v, want a new epoch", r)
		}
	case <-time.After(harness.Patience):
		t.Fatal("a change of leader did not end the poll")
	}
	c.leader()
	before := c.role(f, "")
	c.stop(f)
	c.start(f)
	if r := c.role(f, ""); strings.Split(r.Epoch, "-")[0] == strings.Split(before.Epoch, "-")[0] {
		t.Errorf("epoch after a restart: got %s, want another prefix than in %s", r.Epoch, before.Epoch)
	}
}

func TestHealthPort(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	f := c.others(l)[0]
	cluster := c.role(f, "").Cluster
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
		a := c.do("GET", c.health(s.i, s.path), "")
		if a.status != s.status || !strings.Contains(a.body, s.says) {
			t.Errorf("%s: %+v, want %d with %q", s.path, a, s.status, s.says)
		}
		if a.header.Get("Dengine-Node") != c.configs[s.i].ID || a.header.Get("Dengine-Term") == "" || a.header.Get("Dengine-Cluster") != cluster {
			t.Errorf("%s: got headers %v, want the node's id, a term and the cluster's id", s.path, a.header)
		}
	}
	if a := c.do("OPTIONS", c.health(l, "/primary"), ""); a.status != 200 {
		t.Errorf("OPTIONS /primary: got %+v, want 200", a)
	}
	if a := c.do("POST", c.health(l, "/primary"), ""); a.status != 405 || a.header.Get("Allow") != "GET, HEAD, OPTIONS" {
		t.Errorf("POST /primary: got %+v, want 405 that allows GET, HEAD, OPTIONS", a)
	}
}
