package sim

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/engine"
)

// transferInBackground starts a leadership transfer and returns a channel for its result.
func (c *cluster) transferInBackground(leader, target int) <-chan error {
	return inBackground(func() error {
		return c.node(leader).Group.TransferLeadership(context.Background(), nodeName(target))
	})
}

// A transfer to an unsuitable target fails with an explanation and leaves the leader and term
// unchanged.
func TestLeadershipTransferToUnhealthyNodeIsRejected(t *testing.T) {
	t.Parallel()
	for reason, impair := range map[string]func(c *cluster, leader, target int){
		"connect to member":    func(c *cluster, _, target int) { c.kill(target) },
		"it has not responded": func(c *cluster, leader, target int) { c.block(leader, target) },
		"its log is missing 1 of": func(c *cluster, leader, target int) {
			c.hosts[target].diskHung.Store(true)
			c.put(leader, "a", nil)
		},
		"cannot connect to a majority": func(c *cluster, _, target int) { c.refuse(target, c.initialMembers()...) },
	} {
		run(t, reason, options{}, func(c *cluster) {
			leader := c.leader()
			term := c.term()
			target := c.followers()[0]
			impair(c, leader, target)

			err := c.node(leader).Group.TransferLeadership(context.Background(), nodeName(target))
			c.wantError(err, election.ErrCannotLead, reason)
			c.must(writeAsLeader(c.node(leader), engine.Write{Key: []byte("b")}))
			c.checkLeader(leader, term)
		})
	}
}

// If the target crashes during a transfer, the old leader should be re-elected in a single
// election. It must not wait for raft's election timeout, since raft rejects all writes until then.
func TestLeaderIsReelectedIfTransferTargetDies(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		target := c.followers()[0]

		c.hosts[target].diskHung.Store(true) // it can't store its term, so it can't win
		transferred := c.transferInBackground(leader, target)
		c.awaitCandidate(failoverLimit, target)
		c.kill(target)

		c.mustWrite(failoverLimit, "after the target's crash")
		c.checkLeader(leader, term+1)
		c.wantError(c.awaitResult(failoverLimit, "the transfer", transferred), election.ErrCannotLead, "its process exited")
	})
}

// During the leader's shutdown, the transfer target crashes after requesting votes. The old leader
// must stop waiting for the target, because the remaining voter needs its vote.
func TestLeaderShutdownDoesNotWaitForCrashedSuccessor(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: conditions{roundTrip: 10 * ms}}, func(c *cluster) {
		followers := c.followers()
		term := c.term()
		leader := c.node(c.leader())

		stopped := inBackground(leader.Close)
		c.awaitPrecisely(time.Second, "the vote request", func() bool { return leader.Group.Report().Term > term })
		for _, host := range followers {
			if c.node(host).Group.Report().Role == healthcheck.RoleCandidate {
				c.kill(host)
			}
		}

		start := time.Now()
		c.must(<-stopped)
		if took, limit := time.Since(start), 700*ms; took > limit {
			c.t.Errorf("shutdown took %v after the crash, want at most %v", took, limit)
		}
	})
}

// The target crashes and its TimeoutNow response is lost. The old leader should be re-elected and
// accept writes without waiting for that response.
func TestLeaderIsReelectedIfTransferTargetNeverResponds(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: conditions{roundTrip: 60 * ms}}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		target := c.followers()[0]

		c.hosts[target].diskHung.Store(true)
		transferred := c.transferInBackground(leader, target)
		c.awaitPrecisely(time.Second, "TimeoutNow to arrive", func() bool {
			return c.node(target).Group.Report().Role == healthcheck.RoleCandidate
		})
		c.blackholeBusy(leader, target)
		c.kill(target)

		c.mustWrite(500*ms, "after the target's crash")
		c.checkLeader(leader, term+1)
		c.wantError(c.awaitResult(time.Second, "the transfer", transferred), election.ErrCannotLead, "its process exited")
	})
}

// A hung disk goes unnoticed until there is something to write, so a stopping leader may pick that
// follower as its successor. It should then fall back to the other follower.
func TestLeadershipTransferFallsBackToHealthyFollower(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		hung := c.followers()[0]
		healthy := c.followers()[1]
		c.cut(leader, healthy)
		c.put(leader, "a", nil) // the follower with the longer log is tried first
		time.Sleep(10 * ms)
		c.heal()

		c.hosts[hung].diskHung.Store(true)
		c.must(c.stop(leader))

		if len(c.logged("transfer target did not take over as leader")) == 0 {
			c.t.Error("the leader never tried to transfer leadership to the follower with the hung disk")
		}
		if role := c.node(healthy).Group.Report().Role; role != healthcheck.RoleLeader {
			c.t.Errorf("healthy follower's role after the shutdown = %s, want leader", role)
		}

		c.hosts[hung].diskHung.Store(false)
		c.start(leader)
		c.settle(maxRaftTimeout)
	})
}

// While slow followers are busy with writes, their latest acknowledgements are too old to qualify
// them for a transfer. A stopping leader must check again after its last write.
func TestBusyLeaderFindsSuccessorAmongSlowFollowers(t *testing.T) {
	t.Parallel()
	for busy := 2 * time.Second; busy < 2600*ms; busy += 200 * ms {
		run(t, fmt.Sprint("busy=", busy), options{net: lan}, func(c *cluster) {
			leader := c.leader()
			c.setAppendLatency(600*ms, c.followers()...)
			ctx, cancel := context.WithCancel(context.Background())
			written := inBackground(func() (err error) {
				for n := c.node(leader); err == nil; {
					_, err = n.Do(ctx, engine.Write{Key: []byte("a")})
				}
				return nil
			})
			time.Sleep(busy)

			c.must(c.stop(leader))
			cancel()
			c.must(<-written)

			if strings.Contains(c.logs.String(), membership.ErrNoMajority.Error()) {
				c.t.Error("the leader shut down without finding a follower to take over")
			}
		})
	}
}

// raft doesn't ask the target to take over until in-flight writes are on disk. This wait must not
// force the old leader into an election, or a removal that keeps being retried would starve writes.
func TestLeadershipTransferWaitsForSlowWrite(t *testing.T) {
	t.Parallel()
	longDiskTimeout := func(cfg *engine.Config) { cfg.DiskTimeout = time.Minute }
	for latency, elections := range map[time.Duration]uint64{1500 * ms: 1, 2200 * ms: 0} { // raft gives up after 2 s
		run(t, fmt.Sprint("append=", latency), options{net: lan, tune: longDiskTimeout}, func(c *cluster) {
			leader := c.node(c.leader())
			target := c.followers()[0]
			term := c.term()
			c.setAppendLatency(latency, c.leader())
			written := inBackground(func() error {
				_, err := leader.Do(context.Background(), engine.Write{Key: []byte("a")})
				return err
			})
			time.Sleep(10 * ms)

			err := leader.Group.TransferLeadership(context.Background(), nodeName(target))
			c.must(<-written)

			if wantSuccess := elections == 1; (err == nil) != wantSuccess {
				c.t.Errorf("TransferLeadership returned %v, want success = %v", err, wantSuccess)
			}
			if got := c.term() - term; got != elections {
				c.t.Errorf("the leadership transfer caused %d elections, want %d", got, elections)
			}
		})
	}
}

// When raft abandons a transfer, it can leave a request in the target's single-slot replication
// queue. A second transfer would block on that queue, and if the term ended in the meantime, raft
// would reject writes forever.
func TestTwoFailedLeadershipTransfersDoNotBlockWrites(t *testing.T) {
	t.Parallel()
	longDiskTimeout := func(cfg *engine.Config) { cfg.DiskTimeout = time.Minute }
	simulate(t, options{net: lan, tune: longDiskTimeout}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		target := nodeName(c.followers()[0])
		c.setAppendLatency(3*time.Second, leader)
		written := c.writeInBackground(leader)
		time.Sleep(10 * ms)
		c.setAppendLatency(0, leader) // only the in-flight write is slow

		transfer := func() error { return c.node(leader).Group.TransferLeadership(context.Background(), target) }
		for _, result := range []<-chan error{inBackground(transfer), inBackground(transfer)} {
			c.wantError(<-result, election.ErrCannotLead)
		}

		<-written
		c.mustWrite(failoverLimit, "after the slow write")
		c.checkLeader(leader, term)
	})
}

// A stopping leader must not transfer leadership to a node that is also stopping.
func TestLeadershipTransferSkipsNodeThatIsShuttingDown(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		stopping := c.followers()[0]
		staying := c.followers()[1]
		c.cut(leader, staying)
		c.put(leader, "a", nil) // make the stopping follower the first choice
		time.Sleep(10 * ms)
		c.heal()

		c.node(stopping).Group.Drain()
		c.must(c.stop(leader))

		if role := c.node(staying).Group.Report().Role; role != healthcheck.RoleLeader {
			c.t.Errorf("remaining follower's role after the shutdown = %s, want leader", role)
		}
	})
}

// A leader that has withdrawn gets no more requests, but its running ones can still read and write.
func TestWithdrawnLeaderKeepsWorkingAsFollower(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		old := c.leader()
		c.node(old).Group.Withdraw()
		if role := c.node(old).Group.Report().Role; role != healthcheck.RoleStopped {
			c.t.Errorf("role after Withdraw = %s, want stopped", role)
		}

		c.put(old, "a", []byte("1"))
		c.mustRead(old, "a", engine.ReadOptions{}, "1")
	})
}

// If no voter can take over, the leader stays in service until Drain, which does not wait for the
// same voters again.
func TestFailedTransferIsNotRepeatedDuringShutdown(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		for _, follower := range c.followers() {
			c.refuse(follower, c.initialMembers()...)
		}

		group := c.node(leader).Group
		group.Withdraw()
		if !group.Report().Primary {
			c.t.Error("the leader left service although no voter took over")
		}

		group.Drain()
		if n := len(c.logged("failed to transfer leadership; the remaining voters must elect a leader")); n != 1 {
			c.t.Errorf("the transfer failed %d times, want 1", n)
		}
	})
}

// checkStopsPromptly checks that a leader's Close returns as soon as no voter is able to take over.
// It always waits for the result, because a concurrent second Close would freeze virtual time.
func (c *cluster) checkStopsPromptly(stopped <-chan error) {
	c.t.Helper()
	const limit = 150 * ms // the leader polls the voters every 50 ms
	start := time.Now()
	c.must(<-stopped)
	if took := time.Since(start); took > limit {
		c.t.Errorf("shutdown took %v, want at most %v", took, limit)
	}
}

// The last node to shut down must not wait for a peer that stopped earlier and missed a write.
func TestLastRunningNodeShutsDownWithoutWaitingForPeers(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		followers := c.followers()
		c.must(c.stop(followers[0]))
		c.put(leader, "a", nil)
		c.must(c.stop(followers[1]))
		c.checkStopsPromptly(inBackground(c.node(leader).Close))
	})
}

// Nodes that shut down together must not wait for each other to become the leader, even if a
// transfer has already started.
func TestClusterShutdownDoesNotWaitForNewLeader(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 2}, func(c *cluster) {
		next := c.followers()[0]
		c.hosts[next].diskHung.Store(true) // it can't store its term, so it can't win
		stopped := inBackground(c.node(c.leader()).Close)
		c.awaitCandidate(failoverLimit, next)
		c.node(next).Group.Drain()
		c.checkStopsPromptly(stopped)
	})
}

// Voters elect a transfer target even while they are in contact with the leader. The leader must
// therefore stop being primary without waiting to hear the result.
func TestLeaderGivesUpLeaseWhenTransferringLeadership(t *testing.T) {
	t.Parallel()
	run(t, "three nodes", options{}, func(c *cluster) {
		leader := c.leader()
		target := c.followers()[0]

		c.setDiskLatency(20*ms, target)
		transfer := c.transferInBackground(leader, target)
		c.awaitPrecisely(time.Second, "the target to call an election", func() bool {
			return c.node(target).Group.Report().Role == healthcheck.RoleCandidate
		})
		time.Sleep(5 * ms) // the TimeoutNow response arrives while the target is still storing its term
		c.partition(leader, without(c.running(), leader)...)

		c.awaitPrecisely(500*ms, "the target to be the primary", func() bool { return c.node(target).Group.Report().Primary })
		if c.node(leader).Group.Report().Primary {
			c.t.Error("the old and new leaders are both primary")
		}

		c.heal()
		<-transfer
	})
}

// Even if TimeoutNow returns an error, the target may have received it and go on to win.
func TestLeaderGivesUpLeaseEvenIfTimeoutNowReplyIsLost(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: conditions{roundTrip: 20 * ms}}, func(c *cluster) {
		leader := c.leader()
		target := c.followers()[0]
		transfer := c.transferInBackground(leader, target)
		c.awaitPrecisely(time.Second, "the target to call an election", func() bool {
			return c.node(target).Group.Report().Role == healthcheck.RoleCandidate
		})
		c.fakeCrash(leader)

		c.awaitPrecisely(500*ms, "the target to be the primary", func() bool { return c.node(target).Group.Report().Primary })
		if c.node(leader).Group.Report().Primary {
			c.t.Error("the old and new leaders are both primary")
		}

		c.heal()
		<-transfer
	})
}
