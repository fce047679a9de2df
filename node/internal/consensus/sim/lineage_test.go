package sim

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/engine"
)

// These invariants concern several clusters, so the probe cannot check them. Scenarios do, once the
// nodes have had time to find each other.
const (
	oneWriter    invariant = "two clusters that list and can reach each other never both keep acknowledging writes"
	keepsServing invariant = "a cluster that changed its members properly never stops"
)

func (c *cluster) violated(inv invariant, format string, args ...any) {
	c.invariants.mu.Lock()
	defer c.invariants.mu.Unlock()
	c.invariants.violated(inv, format, args...)
}

// checkOneWriter checks oneWriter for the running nodes.
func (c *cluster) checkOneWriter() {
	time.Sleep(quietPeriod)
	ctx, cancel := context.WithTimeout(c.t.Context(), leaderLimit)
	defer cancel()

	var clusters []string
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, i := range c.running() {
		wg.Go(func() {
			if _, err := c.node(i).Do(ctx, engine.Write{Key: []byte("probe")}); err == nil {
				mu.Lock()
				defer mu.Unlock()
				clusters = append(clusters, c.node(i).Group.Cluster())
			}
		})
	}
	wg.Wait()

	slices.Sort(clusters)
	if clusters = slices.Compact(clusters); len(clusters) > 1 {
		c.violated(oneWriter, "clusters %v did", clusters)
	}
}

// checkKeptServing checks that each of the members accepts a write, and that none has ever gone out
// of service.
func (c *cluster) checkKeptServing(members ...int) {
	for _, i := range members {
		for _, fields := range c.logged("this node is out of service") {
			if fields["node"] == nodeName(i) {
				c.violated(keepsServing, "%s went out of service: %s", nodeName(i), fields["reason"])
			}
		}
		if _, err := c.node(i).Do(c.t.Context(), engine.Write{Key: []byte("probe")}); err != nil {
			c.violated(keepsServing, "%s rejected a write: %v", nodeName(i), err)
		}
	}
}

// A movingCluster starts on n1 to n3, and has hosts up to n8 to move to.
type movingCluster struct {
	*cluster
	members, retired []int
	backups          [][]byte // from before each change, and after the last
	pattern          bool     // whether the settings say n{1..3} rather than listing every node
}

func runMoving(t *testing.T, name string, seed uint64, pattern bool, scenario func(*movingCluster)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		tune := func(cfg *engine.Config) {
			all := slices.Concat(cfg.InitialCluster, cfg.FutureMembers)
			cfg.InitialCluster, cfg.FutureMembers = all[:3], nil
			if pattern {
				cfg.FutureMembers = all[3:]
			}
		}

		simulateUnstarted(t, options{nodes: 7, seed: *firstSeed + seed, tune: tune}, func(c *cluster) {
			c.start(0, 1, 2)
			c.awaitReady(slowLimit, 0, 1, 2)
			scenario(&movingCluster{cluster: c, members: []int{0, 1, 2}, pattern: pattern, backups: [][]byte{c.backup(0)}})
		})
	})
}

// grow adds the hosts in order. Without a pattern, it first lists each one in everybody's settings.
func (m *movingCluster) grow(hosts ...int) {
	for _, i := range hosts {
		if !m.pattern {
			listed := append(slices.Clone(m.hosts[0].config.InitialCluster), consensus.Member{Name: nodeName(i), Raft: hostAddr(i, raftPort)})
			for _, h := range m.hosts {
				h.config.InitialCluster = listed
			}
			m.must(m.node(m.members[0]).Group.AddMember(m.changeContext(), nodeName(i)))
		}
		m.start(i)
		m.awaitReady(slowLimit, i)
		m.members = append(m.members, i)
	}
}

// retire removes the hosts' nodes and their data.
func (m *movingCluster) retire(hosts ...int) {
	for _, i := range hosts {
		m.members = without(m.members, i)
		m.retired = append(m.retired, i)
		m.must(m.node(m.members[0]).Group.RemoveMember(m.changeContext(), nodeName(i)))
		m.wipe(i)
		m.awaitReady(slowLimit, m.members...)
		m.backups = append(m.backups, m.backup(m.members[0]))
	}
}

// startCopy restores a copy on host and starts it.
func (c *cluster) startCopy(host int, saved []byte) {
	c.logf("restore a copy on %s", nodeName(host))
	c.wipe(host)
	_, err := recovery.RestoreCopy(c.t.Context(), c.prepareProcess(host), bytes.NewReader(saved), nil)
	c.must(err)
	c.start(host)
}

// restart restarts the members together, so that none has applied its log when it looks for rivals.
func (m *movingCluster) restart(hosts ...int) {
	m.kill(hosts...)
	m.start(hosts...)
	m.awaitReady(slowLimit, m.members...)
}

func TestCopyOnRetiredNameCannotStopMovedCluster(t *testing.T) {
	t.Parallel()
	for _, pattern := range []bool{false, true} {
		for moved := 2; moved <= 3; moved++ {
			runMoving(t, fmt.Sprintf("pattern=%t,moved=%d", pattern, moved), 0, pattern, func(m *movingCluster) {
				m.grow([]int{3, 4, 5}[:moved]...)
				m.retire([]int{0, 1, 2}[:moved]...)

				for _, saved := range [][]byte{m.backups[0], m.backups[moved]} {
					m.startCopy(0, saved)
					m.start(1) // it would give the copy a majority of the list
					m.checkOneWriter()
					m.restart(m.members...)
					m.checkOneWriter()
					m.checkKeptServing(m.members...)
					m.wipe(0, 1)
				}
			})
		}
	}
}

// The members have not restarted since the name was added to their settings.
func TestCopyOnNameThatCameAndWentStops(t *testing.T) {
	t.Parallel()
	runMoving(t, "list", 0, false, func(m *movingCluster) {
		m.grow(3)
		m.retire(3)
		m.startCopy(3, m.backups[0])
		m.checkOneWriter()
		m.checkKeptServing(m.members...)
	})
}

func TestCopyThatGrewOnRetiredNamesCannotStopMovedCluster(t *testing.T) {
	t.Parallel()
	for _, pattern := range []bool{false, true} {
		runMoving(t, fmt.Sprint("pattern=", pattern), 0, pattern, func(m *movingCluster) {
			m.grow(3, 4, 5)
			m.retire(0, 1, 2)

			m.refuseBetween([]int{0, 1}, m.members)
			m.startCopy(0, m.backups[3])
			m.start(1)
			m.awaitReady(slowLimit, 0, 1)
			m.heal()
			time.Sleep(quietPeriod)
			m.restart(m.members...)
			m.checkKeptServing(m.members...)
		})
	}
}

// A recovery forgets the removals, so the cluster has none of its listed members.
func TestCopyOnRetiredNameCannotStopMovedClusterAfterRecovery(t *testing.T) {
	t.Parallel()
	runMoving(t, "pattern", 0, true, func(m *movingCluster) {
		m.grow(3, 4, 5)
		m.retire(0, 1, 2)
		m.wipe(4, 5)
		m.kill(3)
		m.recover(3)
		m.start(m.members...)
		m.awaitReady(slowLimit, m.members...)

		m.startCopy(0, m.backups[3])
		m.checkOneWriter()
		m.checkKeptServing(m.members...)
	})
}

func TestRecoveriesOnNodesThatJoinedLaterAreRivals(t *testing.T) {
	t.Parallel()
	for retired := range 4 {
		runMoving(t, fmt.Sprint("retired=", retired), 0, true, func(m *movingCluster) {
			m.grow(3, 4)
			m.retire([]int{0, 1, 2}[:retired]...)
			m.kill(m.members...)
			m.recover(3)
			m.recover(4)

			if writers := m.startHammered(3, 4); len(writers) > 1 {
				m.violated(oneWriter, "hosts %v did", writers)
			}
			m.checkOneWriter()
		})
	}
}

// A recovery must not inherit removals, or neither cluster would be a minority of anything.
func TestRecoveriesThatGrewApartStopWhenTheyMeet(t *testing.T) {
	t.Parallel()
	runMoving(t, "pattern", 0, true, func(m *movingCluster) {
		m.grow(3, 4)
		m.retire(0, 1, 2)
		m.kill(3, 4)
		m.recover(3)
		m.recover(4)

		m.refuseBetween([]int{3, 5}, []int{4, 6})
		m.start(3, 4, 5, 6)
		m.awaitReady(slowLimit, 5, 6)
		m.heal()
		m.checkOneWriter()
	})
}

func (c *cluster) refuseBetween(a, b []int) {
	for _, i := range a {
		c.refuse(i, b...)
	}
	for _, i := range b {
		c.refuse(i, a...)
	}
}

// Each schedule moves a cluster among stray copies, and ends with a disaster.
func TestRandomSchedulesOfMovesAndRecoveries(t *testing.T) {
	t.Parallel()
	for seed := range uint64(max(4, *schedules/10)) {
		runMoving(t, fmt.Sprint("seed=", *firstSeed+seed), seed, (*firstSeed+seed)%2 == 0, func(m *movingCluster) {
			for next := range 1 + m.rng.IntN(4) {
				m.grow(3 + next)
				m.retire(m.pick(m.members))
				m.startCopy(m.pick(m.retired), m.backups[m.rng.IntN(len(m.backups))])
				m.restart(m.members[m.rng.IntN(4):]...)
				m.checkOneWriter()
				m.checkKeptServing(m.members...)
				m.wipe(m.retired...)
			}

			m.kill(m.members...)
			first := m.pick(m.members)
			others := without(m.members, first)
			m.recover(first)
			if m.rng.IntN(2) == 0 {
				m.recover(m.pick(others))
				m.start(m.members...)
				m.checkOneWriter()
				return
			}

			m.runIdle(first)
			m.start(others...)
			m.awaitReady(slowLimit, others...)
			m.mustYield(first)
			m.checkKeptServing(others...)
		})
	}
}

// runIdle runs a recovered node for a while without a client's write.
func (c *cluster) runIdle(host int) {
	c.start(host)
	c.awaitReady(slowLimit, host)
	time.Sleep(quietPeriod)
	c.kill(host)
}

func TestIdleSuccessorYieldsAtEveryStart(t *testing.T) {
	t.Parallel()
	resume := func(c *cluster) {
		c.start(0, 1)
		c.put(0, "late", []byte("v"))
		c.mustYield(2)
		c.wantValue(1, "late", "v")
	}

	run(t, "it served reads, sessions and expiry", options{}, func(c *cluster) {
		_, err := c.node(2).Do(c.t.Context(), engine.Write{Key: []byte("brief"), TTL: 5 * time.Second})
		c.must(err)
		old := c.node(2).Group.Cluster()
		c.kill(0, 1, 2)
		c.recover(2)

		for _, stop := range []func(){func() { c.must(c.stop(2)) }, func() { c.kill(2) }} {
			c.start(2)
			c.awaitReady(slowLimit, 2)
			_, err = c.node(2).OpenSession(c.t.Context())
			c.must(err)
			c.await(slowLimit, "the key to expire", func() bool {
				return c.node(2).Status().Keys == 1 // only "probe" is left
			})
			if after := c.node(2).Group.Report().After; !slices.Equal(after, []string{old}) {
				c.t.Errorf("balancers are told that the running node succeeds %q, want %q", after, old)
			}
			stop()
		}
		resume(c)
	})

	run(t, "it no longer lists the others", options{}, func(c *cluster) {
		c.kill(0, 1, 2)
		c.recover(2)
		cfg := &c.hosts[2].config
		cfg.InitialCluster = cfg.InitialCluster[2:]
		c.runIdle(2)
		resume(c)
	})

	run(t, "it was recovered twice", options{}, func(c *cluster) {
		c.kill(0, 1, 2)
		c.recover(2)
		cfg := &c.hosts[2].config
		cfg.InitialCluster = cfg.InitialCluster[2:]
		c.runIdle(2)
		c.recover(2)
		resume(c)
	})
}

func TestSuccessorThatHasActedNeverYields(t *testing.T) {
	t.Parallel()
	for name, act := range map[string]func(*cluster){
		"write":         func(c *cluster) { c.put(0, "a", []byte("v")) },
		"batched write": func(c *cluster) { c.must(writeAsLeader(c.node(0), engine.Write{Key: []byte("a")})) },
		"admitted a member": func(c *cluster) {
			c.start(c.spareHost())
			c.awaitPrecisely(joinLimit, "the admission", func() bool { return len(c.node(0).Group.Report().Members) > 1 })
			c.kill(c.spareHost())
		},
		"fenced a node": func(c *cluster) {
			for i := 1; i < 4; i++ {
				c.partition(i, without(c.initialMembers()[1:], i)...) // so that they answer, but cannot resume
				c.refuse(i, 0)
			}
			c.start(1, 2, 3, 4)
			c.awaitFence(4)
			c.kill(1, 2, 3, 4)
			c.heal()
		},
	} {
		run(t, name, options{nodes: 5}, func(c *cluster) {
			c.kill(c.initialMembers()...)
			c.recover(0)
			c.start(0)
			c.awaitReady(slowLimit, 0)
			act(c)
			c.kill(0)

			c.start(1, 2, 3)
			c.put(1, "late", []byte("v"))
			c.start(0)
			c.awaitFence(1, 2, 3)
		})
	}
}

func onlySpareListsBoth(cfg *engine.Config) {
	cfg.InitialClusterState = ""
	if cfg.Name == "n2" {
		cfg.InitialCluster = slices.Concat(cfg.InitialCluster, cfg.FutureMembers)
	}
	cfg.FutureMembers = nil
}

func TestSoleMemberThatListsOnlyItselfRefusesAdd(t *testing.T) {
	t.Parallel()
	for name, fix := range map[string]func(*engine.Config, consensus.Member){
		"existing": func(cfg *engine.Config, _ consensus.Member) { cfg.InitialClusterState = consensus.StateExisting },
		"listed": func(cfg *engine.Config, n2 consensus.Member) {
			cfg.InitialCluster = append(cfg.InitialCluster[:1:1], n2)
		},
	} {
		run(t, name, options{nodes: 1, tune: onlySpareListsBoth}, func(c *cluster) {
			c.wantCode(c.node(0).Group.AddMember(c.changeContext(), "n2"), "lists_only_itself", "initial_cluster_state")

			c.kill(0)
			fix(&c.hosts[0].config, c.hosts[1].config.InitialCluster[1])
			c.start(0)
			c.must(c.node(0).Group.AddMember(c.changeContext(), "n2"))
			c.start(1)
			c.awaitVoter(slowLimit, 1)

			c.wipe(0)
			c.kill(1)
			c.start(0)
			c.mustStayEmpty(0)
		})
	}
}

// A cluster that has grown anyway must be able to replace its members.
func TestMemberRejoinsSoleMemberThatListsOnlyItself(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 1, tune: onlySpareListsBoth}, func(c *cluster) {
		c.kill(0)
		c.hosts[0].config.InitialClusterState = consensus.StateExisting
		c.start(0)
		c.must(c.node(0).Group.AddMember(c.changeContext(), "n2"))
		c.start(1)
		c.awaitVoter(slowLimit, 1)

		c.kill(0)
		c.hosts[0].config.InitialClusterState = ""
		c.start(0)
		c.awaitReady(slowLimit, 0, 1)
		c.must(c.node(0).Group.RemoveMember(c.changeContext(), "n2"))
		c.wipe(1)

		c.must(c.node(0).Group.AddMember(c.changeContext(), "n2"))
		c.start(1)
		c.awaitVoter(slowLimit, 1)

		// Once it has restarted as a single node, an old name grows it like any other.
		c.must(c.node(0).Group.RemoveMember(c.changeContext(), "n2"))
		c.wipe(1)
		c.kill(0)
		c.start(0)
		c.awaitReady(slowLimit, 0)
		c.wantCode(c.node(0).Group.AddMember(c.changeContext(), "n2"), "lists_only_itself", "initial_cluster_state")
	})
}
