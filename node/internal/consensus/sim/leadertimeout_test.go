package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/engine"
)

const (
	// leaderTimeout is what a leader announces on a quiet network.
	leaderTimeout = 250 * ms
	// silentStall is the longest stall if the leader falls silent on a quiet network.
	silentStall = 400 * ms
	// forgetTime is the time after which a leader has forgotten a delay.
	forgetTime = 2*time.Minute + 2*heartbeatTimeout
)

// leaderTimeoutOf returns the gauge of a node.
func (c *cluster) leaderTimeoutOf(host int) time.Duration {
	return time.Duration(c.gauge(host, "dengine_node_leader_timeout_seconds") * float64(time.Second))
}

// primaries returns the hosts of the nodes that report that they are primary.
func (c *cluster) primaries() (hosts []int) {
	for _, i := range c.running() {
		if c.node(i).Group.Report().Primary {
			hosts = append(hosts, i)
		}
	}
	return hosts
}

// keepWritingAt writes at a node again and again, and fails the test if a write fails. The result ends the writes.
func (c *cluster) keepWritingAt(host int, pause time.Duration) (end func()) {
	n := c.node(host)
	ctx, cancel := context.WithCancel(context.Background())
	written := inBackground(func() (err error) {
		for err == nil && clock.Sleep(ctx, pause) {
			_, err = n.Do(context.Background(), engine.Write{Key: []byte("k")})
		}
		return err
	})
	return func() {
		cancel()
		if err := <-written; err != nil {
			c.t.Errorf("a write at %s: %v", name(host), err)
		}
	}
}

// A write and a read that are on their way to the silent leader go on at the next one. Neither the failover
// nor the return of the old leader slows the next failover.
func TestSilentLeaderStallsBriefly(t *testing.T) {
	t.Parallel()
	const away = 3 * time.Second
	for title, strike := range map[string]func(c *cluster, leader int){
		"dead host": func(c *cluster, leader int) { c.killHost(leader) },
		"hung":      func(c *cluster, leader int) { c.pause(leader, away) },
		"cut off":   func(c *cluster, leader int) { c.separate(leader, c.followers()...) },
	} {
		for _, nodes := range []int{3, 5} {
			run(t, fmt.Sprintf("%s/nodes=%d", title, nodes), setup{nodes: nodes, slow: lan}, func(c *cluster) {
				for range 3 {
					leader := c.leader()
					follower := c.node(c.pick(c.followers()))
					term := c.term()
					strike(c, leader)
					began := time.Now()
					read := inBackground(func() error {
						_, err := follower.Get(context.Background(), []byte("probe"), linearizable)
						return err
					})
					_, err := follower.Do(context.Background(), engine.Write{Key: []byte("k")})
					c.check(err)
					c.check(<-read)
					if took := time.Since(began); took > silentStall || c.term() != term+1 {
						c.t.Errorf("the failover took %v and %d terms, want at most %v and one term", took, c.term()-term, silentStall)
					}
					time.Sleep(away - time.Since(began))
					c.heal()
					if c.node(leader) == nil {
						c.start(leader)
					}
					c.settle(pastRaftTimers)
					time.Sleep(c.between(1500*ms, 1600*ms)) // until the first announcements have ended
				}
			})
		}
	}
}

// The leader timeout grows with the round trips, and shrinks once they are forgotten. A leader that is cut off
// at any moment of that is no longer primary when the next one is.
func TestOnePrimaryWhileTheLeaderTimeoutChanges(t *testing.T) {
	t.Parallel()
	for after := time.Duration(0); after < heartbeatTimeout; after += 170 * ms {
		cutOff := func(c *cluster) {
			time.Sleep(after)
			c.set(lan)
			old := c.leader()
			c.separate(old, c.followers()...)
			c.within(heartbeatTimeout+afterReturn+200*ms, "the next primary", func() bool {
				primaries := c.primaries()
				if len(primaries) > 1 {
					c.t.Fatalf("the hosts %v are primary at once", primaries)
				}
				return len(primaries) == 1 && primaries[0] != old
			})
		}
		run(t, fmt.Sprint("grows/after=", after), setup{slow: lan}, func(c *cluster) {
			c.set(conditions{roundTrip: 150 * ms})
			cutOff(c)
		})
		run(t, fmt.Sprint("shrinks/after=", after), setup{slow: lan}, func(c *cluster) {
			leader := c.leader()
			c.slowDisks(600*ms, leader) // a write raises the timeout only while it lasts
			c.put(leader, "k", nil)
			// A heartbeat after 240 ms of the write announces 720 ms, and the next one is due only at its end.
			if got, want := c.leaderTimeoutOf(c.followers()[0]), 700*ms; got < want {
				c.t.Errorf("the leader timeout is %v after a slow write, want at least %v", got, want)
			}
			cutOff(c)
		})
	}
}

func TestLeaderTimeoutFollowsTheDelays(t *testing.T) {
	t.Parallel()
	want := func(c *cluster, least, most time.Duration) {
		c.t.Helper()
		for _, i := range c.running() {
			if got := c.leaderTimeoutOf(i); got < least || got > most {
				c.t.Errorf("the leader timeout of %s is %v, want %v to %v", name(i), got, least, most)
			}
		}
	}
	run(t, "default", setup{slow: lan}, func(c *cluster) {
		want(c, leaderTimeout, leaderTimeout)
		c.set(conditions{roundTrip: 150 * ms})
		time.Sleep(time.Second)
		c.set(lan)
		time.Sleep(55 * time.Second)
		want(c, 450*ms, 480*ms)
		time.Sleep(forgetTime - 55*time.Second)
		want(c, leaderTimeout, leaderTimeout)
	})
	for _, timeout := range []time.Duration{100 * ms, 3 * time.Second} {
		tune := func(cfg *engine.Config) { cfg.HeartbeatTimeout = timeout }
		run(t, fmt.Sprint("fixed=", timeout), setup{slow: lan, tune: tune}, func(c *cluster) {
			time.Sleep(timeout)
			want(c, timeout, timeout)
		})
	}
}

// A cluster that is slow but steady has no election, and its leader is primary all the time.
func TestSteadyClusterDoesNotFlap(t *testing.T) {
	t.Parallel()
	for title, s := range map[string]struct {
		roundTrip time.Duration
		strike    func(*cluster)
	}{
		"rtt=80ms":          {80 * ms, nil},
		"rtt=150ms":         {150 * ms, nil},
		"rtt=250ms":         {250 * ms, nil},
		"rtt=400ms":         {400 * ms, nil},
		"fsync=600ms":       {0, func(c *cluster) { c.slowDisks(600*ms, c.running()...) }},
		"a follower dies":   {0, func(c *cluster) { c.killHost(c.followers()[0]) }},
		"connections reset": {0, func(c *cluster) { c.reset(c.leader()) }},
	} {
		run(t, title, setup{slow: conditions{roundTrip: s.roundTrip}}, func(c *cluster) {
			leader := c.leader()
			term := c.term()
			if s.strike != nil {
				s.strike(c)
			}
			watch := func() {
				for end := time.Now().Add(8 * time.Second); time.Now().Before(end) && !c.t.Failed(); time.Sleep(5 * ms) {
					if !c.node(leader).Group.Report().Primary {
						c.t.Errorf("the leader reports %+v, want it to be primary", c.node(leader).Group.Report())
					}
				}
			}
			watch()
			defer c.keepWritingAt(leader, 100*ms)()
			watch()
			c.checkLeader(leader, term)
		})
	}
}

// Whichever node leads pauses again and again. Each node learns from its first pause.
func TestPausingLeaderCausesFewElections(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: lan}, func(c *cluster) {
		term := c.term()
		for _, i := range c.running() {
			defer c.keepWritingAt(i, 700*ms)()
		}
		for range 20 { // longer than forgetTime
			c.pause(c.leader(), 400*ms)
			time.Sleep(c.between(9900*ms, 10100*ms))
		}
		if elections := c.term() - term; elections > 3 {
			c.t.Errorf("there were %d elections, want at most one for each of 3 nodes", elections)
		}
	})
}

// renewLeaseAfterSupport makes a voter support an election and then acknowledge a heartbeat from the old leader
// before the vote request arrives. It leaves the old leader primary, but cut off from both followers.
func (c *cluster) renewLeaseAfterSupport() (old, candidate, voter int) {
	old = c.leader()
	candidate = c.rankedFollowers()[0]
	voter = c.rankedFollowers()[1]
	c.slowDisks(400*ms, candidate) // its request for the vote waits for the write of its term
	c.separate(old, candidate)
	c.pause(old, 450*ms)
	c.awaitCandidate(450*ms, candidate)
	c.slowDisks(0, candidate)
	time.Sleep(330 * ms)
	if !c.node(old).Group.Report().Primary {
		c.t.Fatal("the old leader has not become primary again")
	}
	c.separate(old, voter)
	return old, candidate, voter
}

// The candidate must not become primary while the late heartbeat still counts towards the old leader's lease.
func TestHeartbeatBetweenSupportAndVote(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: lan}, func(c *cluster) {
		old, candidate, _ := c.renewLeaseAfterSupport()
		c.within(2*heartbeatTimeout, "the next primary", func() bool { return c.node(candidate).Group.Report().Primary })
		if c.node(old).Group.Report().Primary {
			c.t.Error("the old leader is still primary too")
		}
	})
}

// The vote request makes the voter forget the old leader. If that election fails, the voter must still
// wait for the lease to expire before it takes part in another one.
func TestVoterThatDelaysItsVoteJoinsNoOtherElection(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: lan}, func(c *cluster) {
		old, candidate, voter := c.renewLeaseAfterSupport()
		term := c.node(old).Group.Report().Term
		c.within(heartbeatTimeout, "the vote request", func() bool { return c.node(voter).Group.Report().Term > term })
		c.kill(candidate)
		c.start(candidate)
		c.within(3*heartbeatTimeout, "the next primary", func() bool { return len(without(c.primaries(), old)) > 0 })
		if c.node(old).Group.Report().Primary {
			c.t.Error("the old leader is still primary too")
		}
	})
}

// A voter that missed an election supports the next one, and only then hears from the current leader. Its support
// still counts, although its term has changed since.
func TestHeartbeatOfAMissedTermDelaysTheVote(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: lan}, func(c *cluster) {
		candidate := c.leader()
		old := c.followers()[0]
		voter := c.followers()[1]
		c.kill(voter)
		c.check(c.node(candidate).Group.TransferLeadership(context.Background(), name(old)))
		c.within(3*heartbeatTimeout, "the leader timeout to shrink", func() bool { return c.leaderTimeoutOf(candidate) == leaderTimeout })
		time.Sleep(heartbeatTimeout) // the earlier, longer timeouts expire
		c.separate(old, candidate)
		c.pause(old, 450*ms)
		c.slowDisks(400*ms, candidate) // its request for the vote waits for the write of its term
		c.start(voter)
		c.awaitCandidate(450*ms, candidate)
		c.slowDisks(0, candidate)
		c.within(400*ms, "the old leader to be primary again", func() bool { return c.node(old).Group.Report().Primary })
		c.separate(old, voter)
		c.within(3*heartbeatTimeout, "the next primary", func() bool { return len(without(c.primaries(), old)) > 0 })
		if c.node(old).Group.Report().Primary {
			c.t.Error("the old leader is still primary too")
		}
	})
}

// A leader that cannot connect to its followers still responds to their polls. If the leader timeout has grown to
// the heartbeat timeout, it supports them at once, and has the longest log. They must not wait for its election.
func TestLeaderThatCannotSendDelaysNoElection(t *testing.T) {
	t.Parallel()
	const timeout = heartbeatTimeout + ms // is never shortened
	tune := func(cfg *engine.Config) { cfg.HeartbeatTimeout = timeout }
	for _, nodes := range []int{3, 5} {
		run(t, fmt.Sprint("nodes=", nodes), setup{nodes: nodes, slow: lan, tune: tune}, func(c *cluster) {
			leader := c.leader()
			for _, i := range c.followers() {
				c.block(leader, i)
			}
			c.mustWrite(timeout+300*ms, "without the leader")
		})
	}
}
