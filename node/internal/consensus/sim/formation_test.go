package sim

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/engine"
)

func defaultState(cfg *engine.Config) { cfg.InitialClusterState = "" }

func (c *cluster) init(host int) error { return c.node(host).Group.Init(c.changeContext()) }

func (c *cluster) wantCode(err error, code string, substrings ...string) {
	c.t.Helper()
	if got := consensus.ChangeCode(err); got != code {
		c.t.Fatalf("error = %v with code %s, want code %s", err, got, code)
	}
	c.wantContains("error", err.Error(), substrings...)
}

func (c *cluster) mustStayEmpty(hosts ...int) {
	c.t.Helper()
	c.mustNotHappen("the empty nodes formed a cluster", func() bool {
		return slices.ContainsFunc(hosts, func(i int) bool { return c.node(i).Group.Cluster() != "" })
	})
}

func TestOnlyInitCreatesCluster(t *testing.T) {
	t.Parallel()
	simulateUnstarted(t, options{tune: defaultState}, func(c *cluster) {
		c.start(0, 2)
		c.wantCode(c.init(2), "nodes_missing", "waiting for n2")
		c.start(1)
		c.mustStayEmpty(0, 1, 2) // the refused request must not linger

		c.must(c.init(2))
		c.put(2, "a", []byte("precious"))
		c.wantCode(c.init(0), "cluster_exists")

		// One emptied node rejoins by itself, and must not start a cluster in the meantime.
		c.wipe(0)
		c.start(0)
		c.wantCode(c.init(0), "cluster_exists")
		c.awaitVoter(joinLimit, 0)

		// All the nodes start without their disks.
		c.wipe(0, 1, 2)
		c.start(0, 1, 2)
		c.mustStayEmpty(0, 1, 2)
		reason := c.node(1).Group.Report().Reason
		disks, restore, create := strings.Index(reason, "disks"), strings.Index(reason, "restore"), strings.Index(reason, "init")
		if !slices.IsSorted([]int{0, disks, restore, create}) {
			c.t.Errorf("reason = %q, want it to name the disks, then restore, then init", reason)
		}
	})
}

func TestInitOnEveryNodeCreatesOneCluster(t *testing.T) {
	t.Parallel()
	simulateUnstarted(t, options{tune: defaultState}, func(c *cluster) {
		c.start(0, 1, 2)
		var wg sync.WaitGroup
		for _, i := range c.initialMembers() {
			wg.Go(func() { _ = c.init(i) }) // a late one is refused
		}
		wg.Wait()

		c.awaitReady(leaderLimit, 0, 1, 2)
		c.putKeys(0, 1)
		c.awaitEqualStates(applyLimit)
	})
}

func TestNodeThatListsOnlyItselfNeedsNoInit(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 1, tune: defaultState}, func(c *cluster) {
		c.wipe(0)
		c.hosts[0].config.InitialClusterState = consensus.StateExisting
		c.start(0)
		c.mustStayEmpty(0)
	})
}

func TestOneNodeWithStateExistingPreventsNewCluster(t *testing.T) {
	t.Parallel()
	simulateUnstarted(t, options{}, func(c *cluster) {
		c.hosts[2].config.InitialClusterState = consensus.StateExisting
		c.start(0, 1, 2)
		c.wantCode(c.init(0), "cluster_exists", "n3 has initial_cluster_state")
		c.mustStayEmpty(0, 1, 2)
		if reason := c.node(0).Group.Report().Reason; strings.Contains(reason, "init") {
			c.t.Errorf("reason = %q, want no mention of init for a cluster that has existed", reason)
		}
	})
}

// startHammered starts the hosts, and keeps writing to each of them from the moment that it is up.
// It returns the hosts that acknowledged a write.
func (c *cluster) startHammered(hosts ...int) (writers []int) {
	ctx, cancel := context.WithTimeout(c.t.Context(), quietPeriod)
	defer cancel()

	acknowledged := make([]atomic.Bool, len(c.hosts))
	var wg sync.WaitGroup
	for _, i := range hosts {
		c.start(i)
		n := c.node(i)
		wg.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(5 * ms) {
				if _, err := n.Do(ctx, engine.Write{Key: []byte("from " + nodeName(i))}); err == nil {
					acknowledged[i].Store(true)
					return
				}
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(slices.Clone(hosts), func(i int) bool { return !acknowledged[i].Load() })
}

func (c *cluster) mustStayStopped(host int, when string) {
	c.t.Helper()
	c.mustNotHappen(nodeName(host)+" served "+when, func() bool { return c.node(host).Group.Check(consensus.InService) == nil })
}

func TestSeparateClustersThatListEachOtherDoNotAllServe(t *testing.T) {
	t.Parallel()
	check := func(c *cluster, hosts ...int) {
		if writers := c.startHammered(hosts...); len(writers) > 1 {
			c.t.Errorf("hosts %v acknowledged writes as separate clusters", writers)
		}
		for _, i := range hosts {
			c.awaitReason(0, i, "only a minority of the listed nodes", "backup --stale")
		}

		// The operator keeps n2's data.
		c.wipe(0, 2)
		c.start(0, 2)
		c.awaitVoter(slowLimit, 0)
		c.awaitVoter(slowLimit, 2)
		c.wantValue(0, "a", "n2")
	}

	t.Run("each ran alone", func(t *testing.T) {
		t.Parallel()
		simulateUnstarted(t, options{}, func(c *cluster) {
			for _, i := range c.initialMembers() {
				cfg := &c.hosts[i].config
				all := cfg.InitialCluster
				cfg.InitialCluster = all[i : i+1]
				c.start(i)
				c.awaitReady(checkInterval, i)
				c.put(i, "a", []byte(nodeName(i)))
				c.kill(i)
				cfg.InitialCluster = all
			}
			check(c, 0, 1, 2)
		})
	})

	run(t, "two were recovered", options{}, func(c *cluster) {
		c.put(1, "a", []byte("n2"))
		c.kill(0, 1, 2)
		c.recover(1)
		time.Sleep(time.Second)
		c.recover(2)
		check(c, 1, 2)
	})
}

// Raft elects a sole voter long before a request to a dead host times out.
func TestMinorityDoesNotServeWhileItsFirstCheckWaits(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		saved := c.backup(0)
		c.wipe(0)
		_, err := recovery.RestoreCopy(c.t.Context(), c.prepareProcess(0), bytes.NewReader(saved), nil)
		c.must(err)
		c.hosts[0].config.RPCTimeout = 4 * c.hosts[0].config.HeartbeatTimeout
		c.partition(0, c.followerAmong(1, 2))

		if writers := c.startHammered(0); len(writers) > 0 {
			c.t.Error("the copy acknowledged a write")
		}
	})
}

// followerAmong returns whichever of the two hosts is not the leader.
func (c *cluster) followerAmong(a, b int) int {
	c.put(a, "elected", []byte("v"))
	if c.node(a).Group.Report().Primary {
		return b
	}
	return a
}

func TestCopyOnMemberNeverServesBesideMajority(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		saved := c.backup(0)
		c.wipe(0)
		_, err := recovery.RestoreCopy(c.t.Context(), c.prepareProcess(0), bytes.NewReader(saved), nil)
		c.must(err)

		if writers := c.startHammered(0); len(writers) > 0 {
			c.t.Error("the copy acknowledged a write")
		}
		c.put(1, "a", []byte("the majority still serves"))

		c.kill(1)
		c.mustStayStopped(0, "while the majority had no leader")
		c.start(1)
		c.partition(0, 1, 2)
		c.mustStayStopped(0, "while it was cut off")
		c.heal()

		c.kill(1, 2)
		c.awaitReady(slowLimit, 0)
	})
}

// resumeAfterRecovery recovers n3, but then lets the old majority resume and acknowledge a write.
func (c *cluster) resumeAfterRecovery() {
	c.kill(0, 1, 2)
	c.recover(2)
	time.Sleep(time.Second)
	c.start(0, 1)
	c.put(0, "late", []byte("v"))
}

// mustYield checks that the node on host refuses to start because its predecessor has resumed.
func (c *cluster) mustYield(host int) {
	c.t.Helper()
	n, err := engine.New(c.prepareProcess(host), nil)
	c.must(err)
	defer n.Close()
	if after := n.Group.Report().After; after != nil {
		c.t.Errorf("balancers are told that the node succeeds %q", after)
	}

	err = n.Start()
	if err == nil {
		c.t.Fatal("the recovered node started")
	}
	c.wantContains("error", err.Error(), "has resumed", "refused.json")
}

func TestUnusedRecoveryYieldsToResumedCluster(t *testing.T) {
	t.Parallel()
	run(t, "it has a leader", options{}, func(c *cluster) {
		c.resumeAfterRecovery()
		c.mustYield(2)
		c.wantValue(1, "late", "v")

		// The decision must outlast the evidence.
		c.kill(0, 1)
		c.mustYield(2)
		if s, err := recovery.OpenSurvivor(c.prepareProcess(2), nil); err == nil {
			s.Close()
			c.t.Error("recover accepted the node that yielded")
		}

		c.wipe(2)
		c.start(0, 1, 2)
		c.awaitVoter(slowLimit, 2)
		c.wantValue(2, "late", "v")
	})

	run(t, "it is no longer listed", options{}, func(c *cluster) {
		c.resumeAfterRecovery()
		cfg := &c.hosts[2].config
		cfg.InitialCluster = cfg.InitialCluster[2:]
		c.mustYield(2)
		c.wantValue(1, "late", "v")
	})

	run(t, "it is restarting", options{}, func(c *cluster) {
		c.resumeAfterRecovery()
		c.kill(0, 1)
		c.start(0)
		c.mustYield(2)

		c.start(1)
		c.awaitReady(slowLimit, 1)
		c.wantValue(1, "late", "v")
	})

	run(t, "the operator overrules it", options{}, func(c *cluster) {
		c.resumeAfterRecovery()
		c.mustYield(2)

		c.wipe(0, 1)
		c.must(os.Remove(filepath.Join(c.dataDir(2), "refused.json")))
		c.start(2, 0, 1)
		c.awaitVoter(slowLimit, 0)
	})

	run(t, "it has not resumed", options{}, func(c *cluster) {
		c.kill(0, 1, 2)
		time.Sleep(time.Second)
		c.recover(2)
		c.partition(0, 1)
		c.start(0, 1, 2)
		c.awaitFence(0, 1)
		c.awaitReady(checkInterval, 2)
	})
}

func TestRecoverRefusesFencedNode(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		c.kill(0, 1, 2)
		c.recover(0)
		c.serveBriefly(0)
		c.start(0, 1)
		c.awaitFence(1)
		c.kill(0, 1)

		fence := filepath.Join(c.dataDir(1), "succeeded.json")
		s, err := recovery.OpenSurvivor(c.prepareProcess(1), nil)
		if err == nil {
			s.Close()
			c.t.Fatal("recover accepted a fenced node")
		}
		c.wantContains("error", err.Error(), "superseded", "deleting "+fence)

		c.must(os.Remove(fence))
		c.recover(1)
	})
}

// A script replaces each node as soon as the previous one is ready.
func TestReplacingNodesInTurnKeepsMajority(t *testing.T) {
	t.Parallel()
	run(t, "distant nodes", options{net: conditions{roundTrip: 20 * ms}}, func(c *cluster) {
		c.put(0, "a", []byte("precious"))
		for _, i := range []int{2, 1, 0, 2, 0, 1} {
			c.wipe(i)
			c.start(i)
			c.awaitPrecisely(slowLimit, nodeName(i)+" to be ready", func() bool { return c.node(i).Group.Report().Ready })

			id := c.node(i).Group.Report().Member
			for _, j := range c.initialMembers() {
				m, _ := c.findMember(j, nodeName(i))
				isVoter := m.Voter && m.Member == id
				if !isVoter && c.node(j).Group.Report().Primary {
					c.t.Fatalf("%s is ready, but the leader does not count it as a voter", nodeName(i))
				}
			}
		}
		c.wantValue(0, "a", "precious")
	})
}
