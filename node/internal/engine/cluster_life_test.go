package engine_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

func TestSevenNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 7, timeouts10s)
	if w := c.do("PUT", c.api(c.leader(), "/kv/a"), "v"); w.status != 200 {
		t.Errorf("PUT at the leader: got %+v, want 200", w)
	}
	c.sameState()
}

func TestRestartKeepsIdentityAndData(t *testing.T) {
	t.Parallel()
	for _, store := range []engine.LogStore{engine.LogStoreBolt, engine.LogStoreWAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			restartKeeps(t, startCluster(t, 3, timeouts10s, func(cfg *engine.Config) { cfg.LogStore = store }))
		})
	}
}

func restartKeeps(t *testing.T, c *cluster) {
	l := c.leader()
	var last response
	for i := range 50 {
		last = c.do("PUT", c.api(l, fmt.Sprint("/kv/k", i)), fmt.Sprint("v", i))
		if last.status != 200 {
			t.Fatalf("PUT at the leader: got %+v, want 200", last)
		}
	}
	before := c.role(l, "")
	for i := range c.nodes {
		c.stop(i)
	}
	for i := range c.nodes {
		c.start(i)
	}
	l = c.settle()
	after := c.role(l, "")
	if after.Term <= before.Term {
		t.Errorf("after the restart: got term %d, want more than %d", after.Term, before.Term)
	}
	for n := range c.nodes {
		for i := range 50 {
			r := c.do("GET", c.api(n, fmt.Sprint("/kv/k", i)), "", "Dengine-Min-Index: "+last.header.Get("Dengine-Index"))
			if r.body != fmt.Sprintf(`{"value":"v%d"}`, i) {
				t.Fatalf("GET at %s after the restart: got %+v, want the value v%d", c.configs[n].ID, r, i)
			}
		}
	}
	c.sameState()
}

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

// A new cluster starts once all of its nodes are running. Until then, each node reports which ones
// it is waiting for.
func TestFirstStartWaitsForAll(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.start(2)
	c.waitForReason(2, "waiting for n1 and n2")
	c.start(0)
	c.waitForReason(0, "waiting for n2")
	c.stop(2) // n1 has seen this node, and waits for it again
	c.start(1)
	c.waitForReason(0, "waiting for n3")
	c.start(2)
	c.put(c.leader(), "a", "v")
	c.sameState()
}

// A cluster of one node grows if all nodes get the same list of members.
func TestOneNodeGrowsToThree(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, timeouts10s)
	all := c.configs[0].InitialCluster
	c.configs[0].InitialCluster = all[:1]
	c.start(0)
	harness.Eventually(t, "the first node to lead", func() error {
		if r := c.role(0, ""); !r.Primary {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	c.put(0, "a", "from before")
	c.stop(0)
	c.configs[0].InitialCluster = all
	for i := range c.nodes {
		c.start(i)
	}
	for i := range c.nodes {
		c.waitForMember(i, true)
	}
	for i := range c.nodes {
		if r := c.do("GET", c.api(i, "/kv/a"), ""); r.body != `{"value":"from before"}` {
			t.Errorf("GET at %s: got %+v, want the value \"from before\"", c.configs[i].ID, r)
		}
	}
	c.sameState()
}

// One disk is lost, and the other two nodes never run at the same time before the empty one starts.
// The write that both had acknowledged must survive.
func TestOneLostDiskOfThree(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts300ms)
	c.stop(2)
	c.putAnywhere("a", "precious")
	c.stop(0)
	c.stop(1)
	if err := os.RemoveAll(c.configs[0].DataDir); err != nil {
		t.Fatal(err)
	}
	c.start(0)
	c.start(2)
	never(t, 2*time.Second, "a leader without the write", func() bool {
		return c.role(0, "").Ready || c.role(2, "").Ready
	})
	c.start(1)
	for i := range c.nodes {
		c.waitForMember(i, true)
		if r := c.do("GET", c.api(i, "/kv/a"), ""); r.body != `{"value":"precious"}` {
			t.Errorf("GET at %s: got %+v, want the value \"precious\"", c.configs[i].ID, r)
		}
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

func TestSnapshotAndTruncation(t *testing.T) {
	t.Parallel()
	for _, store := range []engine.LogStore{engine.LogStoreBolt, engine.LogStoreWAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			snapshotAndTruncation(t, startCluster(t, 3, timeouts10s, func(cfg *engine.Config) {
				cfg.LogStore = store
				cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = 50, 10, 20*time.Millisecond
			}))
		})
	}
}

func snapshotAndTruncation(t *testing.T, c *cluster) {
	l := c.leader()
	behind := c.others(l)[0]
	c.stop(behind)
	for i := range 150 {
		if w := c.do("PUT", c.api(l, fmt.Sprint("/kv/k", i%40)), fmt.Sprint(i)); w.status != 200 {
			t.Fatalf("PUT at the leader: got %+v, want 200", w)
		}
	}
	harness.Eventually(t, "a snapshot, and a log that lacks entries for the follower", func() error {
		if s := c.nodes[l].Status(); s.Snapshot.Index < 60 || s.Snapshot.Took == "" || s.Log.First < 50 {
			return fmt.Errorf("snapshot %+v, log %+v", s.Snapshot, s.Log)
		}
		return nil
	})
	c.start(behind)
	c.leader()
	c.sameState()
	for i := range c.nodes {
		c.stop(i)
	}
	for i := range c.nodes {
		c.start(i)
	}
	c.settle()
	c.sameState()
}

// A new leader reports that it is primary only after it has applied all writes that were
// acknowledged before. Each round writes, stops the leader, and reads from the next primary as
// early as possible.
func TestPrimaryHasAppliedEverything(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	for round := range 5 {
		l := c.leader()
		want := fmt.Sprint("round ", round)
		if w := c.do("PUT", c.api(l, "/kv/a"), want); w.status != 200 {
			t.Fatalf("PUT at the leader: got %+v, want 200", w)
		}
		c.stop(l)
		var v engine.Value
		harness.Eventually(t, "the next primary", func() error {
			for _, n := range c.nodes {
				if n == nil || !n.Report().Primary {
					continue
				}
				var err error
				v, err = n.Get(context.Background(), []byte("a"), engine.ReadOptions{})
				return err
			}
			return errors.New("none")
		})
		if string(v.Value) != want {
			t.Fatalf("the new primary read %q, want the acknowledged %q", v.Value, want)
		}
		c.start(l)
	}
}

func TestManyWritersOneState(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.nodes[c.leader()]
	var wg sync.WaitGroup
	for w := range 64 {
		wg.Go(func() {
			for i := range 50 {
				key := fmt.Appendf(nil, "k%d", (w*7+i)%30)
				if _, err := l.Put(t.Context(), key, fmt.Append(nil, w, i), engine.Condition{}); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	c.sameState()
	var count uint64
	for i := range 30 {
		v, err := l.Get(t.Context(), fmt.Appendf(nil, "k%d", i), engine.ReadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		count += v.Writes
	}
	if count != 64*50 {
		t.Errorf("the keys count %d writes, want the %d that were acknowledged", count, 64*50)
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
