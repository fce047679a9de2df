package sim

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/engine"
)

func isRefusedTransfer(err error, reason string) bool {
	return errors.Is(err, election.ErrCannotLead) && strings.Contains(err.Error(), reason)
}

// A leader does not transfer its leadership to a node that cannot lead. The error gives the reason, and
// the leader goes on in its term.
func TestTransferToANodeThatCannotLead(t *testing.T) {
	t.Parallel()
	for reason, impair := range map[string]func(c *cluster, leader, target int){
		"connect to member":    func(c *cluster, _, target int) { c.kill(target) },
		"it has not responded": func(c *cluster, leader, target int) { c.block(leader, target) },
		"its log is missing 1 of": func(c *cluster, leader, target int) {
			c.hosts[target].isHung.Store(true)
			c.put(leader, "a", nil)
		},
		"cannot connect to a majority": func(c *cluster, _, target int) { c.refuse(target, c.initialMembers()...) },
	} {
		run(t, reason, setup{}, func(c *cluster) {
			leader := c.leader()
			term := c.term()
			target := c.followers()[0]
			impair(c, leader, target)
			err := c.node(leader).Group.TransferLeadership(context.Background(), name(target))
			if !isRefusedTransfer(err, reason) {
				c.t.Errorf("TransferLeadership = %v, want a refusal with %q", err, reason)
			}
			c.check(writeAsLeader(c.node(leader), engine.Write{Key: []byte("b")}))
			c.checkLeader(leader, term)
		})
	}
}

// The target crashes while it takes over. The old leader leads again after one election, and does not
// wait for raft's election timeout, during which raft rejects all writes.
func TestTransferTargetDies(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		target := c.followers()[0]
		c.hosts[target].isHung.Store(true) // it cannot write its term, and so does not win
		transferred := inBackground(func() error { return c.node(leader).Group.TransferLeadership(context.Background(), name(target)) })
		c.awaitCandidate(afterCrash, target)
		c.kill(target)
		c.mustWrite(afterCrash, "after the target's crash")
		c.checkLeader(leader, term+1)
		if err := c.resultWithin(afterCrash, "the transfer", transferred); !isRefusedTransfer(err, "its process exited") {
			c.t.Errorf("TransferLeadership = %v, want a refusal because the target has ended", err)
		}
	})
}

// The target of a leader that stops crashes after it has asked for the votes. The last voter needs the vote
// of the old leader, which must not await the target any longer.
func TestTargetOfAStoppingLeaderDies(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: conditions{roundTrip: 10 * ms}}, func(c *cluster) {
		followers := c.followers()
		term := c.term()
		leader := c.node(c.leader())
		stopped := inBackground(leader.Close)
		c.within(time.Second, "the request for a vote", func() bool { return leader.Group.Report().Term > term })
		for _, host := range followers {
			if c.node(host).Group.Report().Role == healthcheck.RoleCandidate {
				c.kill(host)
			}
		}
		began := time.Now()
		c.check(<-stopped)
		if took, limit := time.Since(began), 700*ms; took > limit {
			c.t.Errorf("the stop took %v after the crash, want at most %v", took, limit)
		}
	})
}

// The target crashes, and its response to TimeoutNow is lost. The old leader is elected again, and takes
// writes without waiting for that response.
func TestTransferTargetNeverResponds(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: conditions{roundTrip: 60 * ms}}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		target := c.followers()[0]
		c.hosts[target].isHung.Store(true)
		transferred := inBackground(func() error { return c.node(leader).Group.TransferLeadership(context.Background(), name(target)) })
		c.within(time.Second, "TimeoutNow to arrive", func() bool { return c.node(target).Group.Report().Role == healthcheck.RoleCandidate })
		c.forgetBusy(leader, target)
		c.kill(target)
		c.mustWrite(500*ms, "after the target's crash")
		c.checkLeader(leader, term+1)
		if err := c.resultWithin(time.Second, "the transfer", transferred); !isRefusedTransfer(err, "its process exited") {
			c.t.Errorf("TransferLeadership = %v, want a refusal because the target has ended", err)
		}
	})
}

// A leader that stops chooses a follower whose disk hangs, which does not show while there is nothing to
// write. It then transfers its leadership to the other one.
func TestTransferFallsBack(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		hung := c.followers()[0]
		healthy := c.followers()[1]
		c.cut(leader, healthy)
		c.put(leader, "a", nil) // so that the first choice has the longer log
		time.Sleep(10 * ms)
		c.heal()
		c.hosts[hung].isHung.Store(true)
		c.check(c.stop(leader))
		if len(c.logged("transfer target did not take over as leader")) == 0 {
			c.t.Error("the leader has not tried the follower whose disk hangs")
		}
		if role := c.node(healthy).Group.Report().Role; role != healthcheck.RoleLeader {
			c.t.Errorf("the healthy follower has the role %s after the stop, want it to lead", role)
		}
		c.hosts[hung].isHung.Store(false)
		c.start(leader)
		c.settle(pastRaftTimers)
	})
}

// While clients keep slow followers busy, their last acknowledgements are too old for a transfer. A
// leader that stops must look again after its last write.
func TestBusyLeaderWithSlowFollowersTransfers(t *testing.T) {
	t.Parallel()
	for busy := 2 * time.Second; busy < 2600*ms; busy += 200 * ms {
		run(t, fmt.Sprint("busy=", busy), setup{slow: lan}, func(c *cluster) {
			leader := c.leader()
			c.slowDisks(600*ms, c.followers()...)
			ctx, cancel := context.WithCancel(context.Background())
			written := inBackground(func() (err error) {
				for n := c.node(leader); err == nil; {
					_, err = n.Do(ctx, engine.Write{Key: []byte("a")})
				}
				return nil
			})
			time.Sleep(busy)
			c.check(c.stop(leader))
			cancel()
			c.check(<-written)
			if strings.Contains(c.logs.String(), membership.ErrNoMajority.Error()) {
				c.t.Error("the leader has found no target")
			}
		})
	}
}

// raft asks the target only once the writes in progress are on the disks. A transfer that waits for them costs
// no election of the old leader. Otherwise, a removal that is tried again and again would starve the writes.
func TestTransferWaitsForASlowWrite(t *testing.T) {
	t.Parallel()
	patientDisks := func(cfg *engine.Config) { cfg.DiskTimeout = time.Minute }
	for fsync, elections := range map[time.Duration]uint64{1500 * ms: 1, 2200 * ms: 0} { // raft gives up after 2 s
		run(t, fmt.Sprint("fsync=", fsync), setup{slow: lan, tune: patientDisks}, func(c *cluster) {
			leader := c.node(c.leader())
			target := c.followers()[0]
			term := c.term()
			c.slowDisks(fsync, c.leader())
			written := inBackground(func() error {
				_, err := leader.Do(context.Background(), engine.Write{Key: []byte("a")})
				return err
			})
			time.Sleep(10 * ms)
			err := leader.Group.TransferLeadership(context.Background(), name(target))
			c.check(<-written)
			if got := c.term() - term; got != elections || (err == nil) != (elections == 1) {
				c.t.Errorf("the transfer ended with %v after %d elections, want %d", err, got, elections)
			}
		})
	}
}

// A transfer that raft gives up can leave its request to the target's replication in a queue of length one. A
// second transfer would block there, and raft would reject writes for good if the term ended meanwhile.
func TestSecondTransferDoesNotWaitBehindASlowWrite(t *testing.T) {
	t.Parallel()
	patientDisks := func(cfg *engine.Config) { cfg.DiskTimeout = time.Minute }
	simulate(t, setup{slow: lan, tune: patientDisks}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		target := name(c.followers()[0])
		c.slowDisks(3*time.Second, leader)
		written := c.writeInBackground(leader)
		time.Sleep(10 * ms)
		c.slowDisks(0, leader) // only the write in progress is slow
		transfer := func() error { return c.node(leader).Group.TransferLeadership(context.Background(), target) }
		for _, result := range []<-chan error{inBackground(transfer), inBackground(transfer)} {
			c.wantError(<-result, election.ErrCannotLead)
		}
		<-written
		c.mustWrite(afterCrash, "after the slow write")
		c.checkLeader(leader, term)
	})
}

// A leader does not transfer its leadership to a node that is stopping too.
func TestStoppingNodeTakesNoLeadership(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		stopping := c.followers()[0]
		staying := c.followers()[1]
		c.cut(leader, staying)
		c.put(leader, "a", nil) // so that the first choice is the node that stops
		time.Sleep(10 * ms)
		c.heal()
		c.node(stopping).Group.Drain()
		c.check(c.stop(leader))
		if role := c.node(staying).Group.Report().Role; role != healthcheck.RoleLeader {
			c.t.Errorf("the follower that stays has the role %s after the stop, want it to lead", role)
		}
	})
}

// checkStop checks that the Close of a leader ends as soon as no voter can take over. It waits for the
// result in any case, because virtual time would stand still during a second Close.
func (c *cluster) checkStop(stopped <-chan error) {
	c.t.Helper()
	const limit = 150 * ms // the leader asks the voters every 50 ms
	began := time.Now()
	c.check(<-stopped)
	if took := time.Since(began); took > limit {
		c.t.Errorf("the stop took %v, want at most %v", took, limit)
	}
}

// The last running node does not wait for a node that was stopped earlier and has missed a write.
func TestLastNodeStopsAtOnce(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		followers := c.followers()
		c.check(c.stop(followers[0]))
		c.put(leader, "a", nil)
		c.check(c.stop(followers[1]))
		c.checkStop(inBackground(c.node(leader).Close))
	})
}

// Nodes that are stopped together do not wait for each other to lead, even if one of them has begun to
// take over.
func TestStopOfAllNodesWaitsForNoLeader(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 2}, func(c *cluster) {
		next := c.followers()[0]
		c.hosts[next].isHung.Store(true) // it cannot write its term, and so does not win
		stopped := inBackground(c.node(c.leader()).Close)
		c.awaitCandidate(afterCrash, next)
		c.node(next).Group.Drain()
		c.checkStop(stopped)
	})
}

// The voters elect the target of a transfer although they hear the leader. So the leader must not wait
// for news of that election before it stops being the primary.
func TestTransferLeavesOnePrimary(t *testing.T) {
	t.Parallel()
	run(t, "three nodes", setup{}, func(c *cluster) {
		leader := c.leader()
		target := c.followers()[0]
		c.slowDisks(20*ms, target)
		transfer := inBackground(func() error {
			return c.node(leader).Group.TransferLeadership(context.Background(), name(target))
		})
		c.within(time.Second, "the target to call an election", func() bool {
			return c.node(target).Group.Report().Role == healthcheck.RoleCandidate
		})
		time.Sleep(5 * ms) // the response to TimeoutNow arrives, but the target is still writing its term
		c.separate(leader, without(c.running(), leader)...)
		c.within(500*ms, "the target to be the primary", func() bool { return c.node(target).Group.Report().Primary })
		if c.node(leader).Group.Report().Primary {
			c.t.Error("the old leader is still the primary too")
		}
		c.heal()
		<-transfer
	})
}

// If TimeoutNow fails, the target may still have received it, and be elected.
func TestTransferWithALostResponseLeavesOnePrimary(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: conditions{roundTrip: 20 * ms}}, func(c *cluster) {
		leader := c.leader()
		target := c.followers()[0]
		transfer := inBackground(func() error {
			return c.node(leader).Group.TransferLeadership(context.Background(), name(target))
		})
		c.within(time.Second, "the target to call an election", func() bool {
			return c.node(target).Group.Report().Role == healthcheck.RoleCandidate
		})
		c.feignCrash(leader)
		c.within(500*ms, "the target to be the primary", func() bool { return c.node(target).Group.Report().Primary })
		if c.node(leader).Group.Report().Primary {
			c.t.Error("the old leader is still the primary too")
		}
		c.heal()
		<-transfer
	})
}
