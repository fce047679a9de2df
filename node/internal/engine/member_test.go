package engine_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// wipe stops a node and deletes its data directory.
func (c *cluster) wipe(i int) {
	c.t.Helper()
	c.stop(i)
	if err := os.RemoveAll(c.configs[i].DataDir); err != nil {
		c.t.Fatal(err)
	}
}

// waitForReason waits until the reason that a node reports contains all texts.
func (c *cluster) waitForReason(i int, texts ...string) {
	c.t.Helper()
	harness.Eventually(c.t, fmt.Sprintf("%s to report %q", c.configs[i].ID, texts), func() error {
		r := c.role(i, "")
		for _, text := range texts {
			if !strings.Contains(r.Reason, text) {
				return fmt.Errorf("%+v", r)
			}
		}
		return nil
	})
}

// remove removes member i through the node at.
func (c *cluster) remove(i, at int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), harness.Patience)
	defer cancel()
	if err := c.nodes[at].RemoveMember(ctx, c.configs[i].ID); err != nil {
		c.t.Fatal(err)
	}
}

// waitForMember waits until all running nodes list node i as a voter or as a learner, and the node
// is ready.
func (c *cluster) waitForMember(i int, voter bool) {
	c.t.Helper()
	harness.Eventually(c.t, fmt.Sprintf("%s to be a voter (%t)", c.configs[i].ID, voter), func() error {
		for j, n := range c.nodes {
			if n == nil {
				continue
			}
			found := false
			for _, m := range c.role(j, "").Members {
				found = found || m.ID == c.configs[i].ID && m.Voter == voter
			}
			if r := c.role(i, ""); !found || !r.Ready {
				return fmt.Errorf("%s lists other members, or %s is not ready: %+v", c.configs[j].ID, c.configs[i].ID, r)
			}
		}
		return nil
	})
}

// A node that has lost its data directory returns without help, and its vote counts.
func TestEmptiedNodeComesBack(t *testing.T) {
	t.Parallel()
	for _, store := range []engine.LogStore{engine.LogStoreBolt, engine.LogStoreWAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, timeouts10s, func(cfg *engine.Config) {
				cfg.LogStore = store
				cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = 20, 10*time.Millisecond, 5
			})
			l := c.leader()
			wiped, other := c.others(l)[0], c.others(l)[1]
			for k := range 100 {
				c.put(l, fmt.Sprint("k", k), "v")
			}
			c.wipe(wiped)
			c.start(wiped)
			c.waitForMember(wiped, true)
			c.sameState()
			c.stop(other)
			c.put(c.leader(), "with its vote", "v")
			c.sameState()
		})
	}
}

// The leader changes twice while a node with an empty data directory returns.
func TestEmptiedNodeComesBackWhileTheLeaderChanges(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 5, timeouts10s)
	wiped := c.others(c.leader())[0]
	c.put(c.leader(), "a", "v")
	c.wipe(wiped)
	l := c.leader()
	c.start(wiped)
	for range 2 {
		c.stop(l)
		harness.Eventually(t, "another leader", func() error {
			for i, n := range c.nodes {
				if n != nil && c.role(i, "").Primary {
					return nil
				}
			}
			return errors.New("none yet")
		})
		c.start(l)
		c.waitForMember(wiped, true)
		l = c.leader()
	}
	c.sameState()
}

// A data directory is emptied while the only other node with the latest write is down. The two
// remaining nodes must not elect a leader before that node is back.
func TestEmptyDirectoryElectsNoLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts300ms)
	l := c.putAnywhere("a", "precious")
	wiped, behind := c.others(l)[0], c.others(l)[1]
	c.stop(behind)
	c.putAnywhere("b", "precious")
	c.wipe(wiped)
	c.stop(l)
	c.start(wiped)
	c.start(behind)
	never(t, 2*time.Second, "a leader without the write", func() bool {
		return c.role(wiped, "").Role == healthcheck.RoleLeader || c.role(behind, "").Role == healthcheck.RoleLeader
	})
	c.start(l)
	c.waitForMember(wiped, true)
	if r := c.do("GET", c.api(wiped, "/kv/b"), ""); r.body != `{"value":"precious"}` {
		t.Errorf("GET at the wiped node: got %+v, want the value \"precious\"", r)
	}
}

// A member's data directory was replaced by an empty one, and is put back later. It must not vote,
// and the node reports what has happened.
func TestReplacedDirectoryReturns(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts300ms)
	l := c.putAnywhere("a", "v")
	victim, other := c.others(l)[0], c.others(l)[1]
	dir := c.configs[victim].DataDir
	c.stop(victim)
	rename(t, dir, dir+".aside")
	c.start(victim)
	c.waitForMember(victim, true)
	c.stop(other)
	c.putAnywhere("b", "precious") // by the leader and the new directory
	c.stop(victim)
	c.stop(l)
	rename(t, dir, dir+".new", dir+".aside", dir)
	c.start(victim)
	c.start(other)
	never(t, 2*time.Second, "a leader without the write", func() bool {
		return c.role(victim, "").Role == healthcheck.RoleLeader || c.role(other, "").Role == healthcheck.RoleLeader
	})
	c.start(l)
	c.waitForReason(victim, "another data directory has taken the place of "+dir)
	if r := c.do("GET", c.api(other, "/kv/b"), ""); r.body != `{"value":"precious"}` {
		t.Errorf("GET after the old directory returned: got %+v, want the value \"precious\"", r)
	}
}

// changeAddresses gives a stopped node new ports, and returns them in this order: Raft, HTTP, health.
func (c *cluster) changeAddresses(i int) []string {
	c.t.Helper()
	ports := harness.FreePorts(c.t, 3)
	cfg := &c.configs[i]
	cfg.RaftListen = ports[0]
	cfg.InitialCluster = slices.Clone(cfg.InitialCluster)
	cfg.InitialCluster[i] = engine.Member{ID: cfg.ID, Raft: ports[0], HTTP: ports[1], Health: ports[2]}
	return ports
}

// A new node replaces a lost host, whose address drops connections instead of refusing them. The
// new node still reports why it cannot join yet.
func TestReplacementReportsWhyItWaits(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	f := c.others(c.leader())[0]
	c.wipe(f)
	lost, err := net.Listen("tcp", c.configs[f].RaftListen)
	if err != nil {
		t.Fatal(err)
	}
	defer lost.Close()
	c.changeAddresses(f)
	c.start(f)
	c.waitForReason(f, "is a member already", lost.Addr().String(), "remove")
}

// The cluster finds a member that returns at another address.
func TestMemberMoves(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	f := c.others(l)[0]
	c.stop(f)
	cfg := &c.configs[f]
	ports := c.changeAddresses(f)
	c.start(f)
	c.waitForMember(f, true)
	harness.Eventually(t, "the new addresses in the list of members", func() error {
		for _, m := range c.role(l, "").Members {
			if m.ID == cfg.ID && m.Raft == ports[0] && m.HTTP == ports[1] && m.Health == ports[2] {
				return nil
			}
		}
		return fmt.Errorf("%+v", c.role(l, "").Members)
	})
	c.sameState()
}

// A copy of a member's data directory that runs on other ports takes no part in the cluster, and
// does not disturb it.
func TestCopyElsewhere(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	term := c.role(l, "").Term
	cfg := c.configs[l]
	c.stop(l)
	elsewhere := cfg.DataDir + ".copy"
	if err := os.CopyFS(elsewhere, os.DirFS(cfg.DataDir)); err != nil {
		t.Fatal(err)
	}
	c.start(l)
	lead := c.leader()
	cfg.DataDir, cfg.RaftListen = elsewhere, "127.0.0.1:0"
	copied, err := engine.Open(cfg, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	never(t, 2*time.Second, "the copy takes part, or disturbs the cluster", func() bool {
		r := copied.Report()
		return r.Ready || r.Role == healthcheck.RoleLeader || !c.role(lead, "").Primary
	})
	if err := copied.Close(); err != nil {
		t.Error(err)
	}
	c.stop(l)
	c.start(l)
	c.put(c.leader(), "a", "v")
	c.sameState()
	if now := c.role(c.leader(), "").Term; now < term {
		t.Errorf("got term %d at the end, want at least %d", now, term)
	}
}

// A learner that has the log but applies too little of it stays a learner.
func TestPromotionWaitsForCatchingUp(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	slow := c.others(l)[0]
	release := c.nodes[slow].HoldApply()
	defer release()
	if err := c.nodes[l].Demote(c.configs[slow].ID); err != nil {
		t.Fatal(err)
	}
	for k := range 10 {
		c.put(l, fmt.Sprint("k", k), "v")
	}
	voter := func(i int) bool {
		for _, m := range c.role(l, "").Members {
			if m.ID == c.configs[i].ID {
				return m.Voter
			}
		}
		return false
	}
	never(t, time.Second, "a learner that has not caught up was promoted", func() bool { return voter(slow) })
	release()
	harness.Eventually(t, "the learner to be promoted", func() error {
		if !voter(slow) {
			return errors.New("not yet")
		}
		return nil
	})
}

// With Config.Learner, a new node stays a learner.
func TestLearnerThatStaysOne(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s, func(cfg *engine.Config) { cfg.Learner = true })
	l := c.leader()
	f := c.others(l)[0]
	c.wipe(f)
	c.start(f)
	c.waitForMember(f, false)
	never(t, time.Second, "the learner was promoted", func() bool { return c.role(f, "").Role != healthcheck.RoleLearner })
	if r := c.role(f, ""); !r.Replica {
		t.Errorf("role of the learner: got %+v, want a replica that serves reads", r)
	}
	if err := c.nodes[l].TransferLeadership(t.Context(), c.configs[f].ID); !errors.Is(err, engine.ErrCannotLead) {
		t.Errorf("TransferLeadership to a learner: got %v, want ErrCannotLead", err)
	}
}

// A leader whose members are healthy sends them no questions, also if a learner stays a learner.
func TestIdleLeaderSendsNoQuestions(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s, func(cfg *engine.Config) { cfg.Learner = true })
	f := c.others(c.leader())[0]
	c.wipe(f)
	c.start(f)
	c.waitForMember(f, false)
	relays := c.relays()
	l := c.leader()
	asked := func() (n int) {
		for _, r := range relays[l] {
			if r != nil {
				n += r.count('C') + r.count('Q')
			}
		}
		return n
	}
	harness.Eventually(t, "a second without questions", func() error {
		before := asked()
		// The leader checks its members four times in this second.
		if harness.Within(time.Second, func() bool { return asked() > before }) {
			return fmt.Errorf("%d questions", asked()-before)
		}
		return nil
	})
}

// Removing a name also removes the second member that has it while an empty data directory replaces
// a lost one.
func TestRemoveWhileReplaced(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	f := c.others(l)[0]
	if err := c.nodes[l].AddDuplicate(c.configs[f].ID); err != nil {
		t.Fatal(err)
	}
	c.remove(f, l)
	if members := c.role(l, "").Members; len(members) != 2 {
		t.Errorf("members after the removal: got %+v, want 2", members)
	}
}

// A removed node reports that it was removed, whether or not it ran at that time. It does not
// disturb the cluster.
func TestRemovedNodeReportsIt(t *testing.T) {
	t.Parallel()
	for _, down := range []bool{false, true} {
		t.Run(fmt.Sprint("down ", down), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, timeouts2s)
			l := c.leader()
			f := c.others(l)[0]
			term := c.role(l, "").Term
			if down {
				c.stop(f)
			}
			c.remove(f, l)
			if down {
				c.start(f)
			}
			c.waitForReason(f, "removed from the cluster", "add "+c.configs[f].ID)
			if r := c.role(f, ""); r.Role != healthcheck.RoleStopped || r.Ready {
				t.Errorf("role of the removed node: got %+v, want stopped and not ready", r)
			}
			for _, method := range []string{"GET", "PUT"} {
				if a := c.do(method, c.api(f, "/kv/a"), ""); a.status != 503 || a.code() != "out_of_service" || !strings.Contains(a.body, "it was removed from the cluster") {
					t.Errorf("%s at the removed node: got %+v, want 503 out_of_service that mentions the removal", method, a)
				}
			}
			never(t, time.Second, "another leader or term", func() bool {
				r := c.role(l, "")
				return r.Term != term || !r.Primary
			})
		})
	}
}

// Members lists the names that the settings or AddMember allow, without those of members and those
// that were removed.
func TestNamesThatMayJoin(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.stop(0)
	free := harness.FreePorts(t, 3)
	c.configs[0].InitialCluster = append(slices.Clone(c.configs[0].InitialCluster), engine.Member{ID: "n2", Raft: free[0], HTTP: free[1], Health: free[2]})
	c.start(0)
	c.leader()
	want := func(names ...string) {
		t.Helper()
		if got := c.nodes[0].Members().MayJoin; !slices.Equal(got, names) {
			t.Errorf("the names %q may join, want %q", got, names)
		}
	}
	want("n2")
	if err := c.nodes[0].AddMember(t.Context(), "n9"); err != nil {
		t.Fatal(err)
	}
	want("n2", "n9")
	if err := c.nodes[0].RemoveMember(t.Context(), "n2"); err != nil {
		t.Fatal(err)
	}
	want("n9")
}
