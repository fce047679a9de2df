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
	// leaderTimeout is the timeout that a leader announces when there are no delays.
	leaderTimeout = 250 * ms
	// silentFailoverLimit is the time allowed to replace a silent leader when there are no other
	// delays.
	silentFailoverLimit = 400 * ms
	// delayWindow is how long a delay can continue to affect the leader timeout.
	delayWindow = 2*time.Minute + 2*heartbeatTimeout
)

// currentLeaderTimeout returns the leader timeout reported in host's metrics.
func (c *cluster) currentLeaderTimeout(host int) time.Duration {
	return time.Duration(c.gauge(host, "dengine_node_leader_timeout_seconds") * float64(time.Second))
}

// primaries returns the hosts that currently report themselves as primary.
func (c *cluster) primaries() (hosts []int) {
	for _, i := range c.running() {
		if c.node(i).Group.Report().Primary {
			hosts = append(hosts, i)
		}
	}
	return hosts
}

// startWriter writes to host at the given interval until stop is called. Any write error fails the
// test.
func (c *cluster) startWriter(host int, interval time.Duration) (stop func()) {
	n := c.node(host)
	ctx, cancel := context.WithCancel(context.Background())
	written := inBackground(func() (err error) {
		for err == nil && clock.Sleep(ctx, interval) {
			_, err = n.Do(context.Background(), engine.Write{Key: []byte("k")})
		}
		return err
	})

	return func() {
		cancel()
		if err := <-written; err != nil {
			c.t.Errorf("write on %s: %v", nodeName(host), err)
		}
	}
}

// Reads and writes in flight to a leader that goes silent should complete on the new leader.
// Neither the failover nor the old leader's return should slow down the next failover.
func TestSilentLeaderIsReplacedQuickly(t *testing.T) {
	t.Parallel()
	const outage = 3 * time.Second
	for name, inject := range map[string]func(c *cluster, leader int){
		"dead host":   func(c *cluster, leader int) { c.killHost(leader) },
		"hung":        func(c *cluster, leader int) { c.pause(leader, outage) },
		"partitioned": func(c *cluster, leader int) { c.partition(leader, c.followers()...) },
	} {
		for _, nodes := range []int{3, 5} {
			run(t, fmt.Sprintf("%s/nodes=%d", name, nodes), options{nodes: nodes, net: lan}, func(c *cluster) {
				for range 3 {
					leader := c.leader()
					follower := c.node(c.pick(c.followers()))
					term := c.term()

					inject(c, leader)
					start := time.Now()
					read := inBackground(func() error {
						_, err := follower.Get(context.Background(), []byte("probe"), linearizable)
						return err
					})
					_, err := follower.Do(context.Background(), engine.Write{Key: []byte("k")})
					c.must(err)
					c.must(<-read)

					if took := time.Since(start); took > silentFailoverLimit {
						c.t.Errorf("failover took %v, want at most %v", took, silentFailoverLimit)
					}
					if got := c.term(); got != term+1 {
						c.t.Errorf("term after the failover = %d, want %d (one election)", got, term+1)
					}

					time.Sleep(outage - time.Since(start))
					c.heal()
					if c.node(leader) == nil {
						c.start(leader)
					}
					c.settle(maxRaftTimeout)
					time.Sleep(c.randDuration(1500*ms, 1600*ms)) // let the initially announced timeouts expire
				}
			})
		}
	}
}

// The leader timeout grows with the round-trip time and shrinks again as old samples expire. If the
// leader is partitioned at any point in this process, it must stop being primary before its
// successor takes over.
func TestLeasesDoNotOverlapWhileFailoverTimeoutChanges(t *testing.T) {
	t.Parallel()
	for after := time.Duration(0); after < heartbeatTimeout; after += 170 * ms {
		partitionLeader := func(c *cluster) {
			time.Sleep(after)
			c.setConditions(lan)
			old := c.leader()
			c.partition(old, c.followers()...)
			c.awaitPrecisely(heartbeatTimeout+resumeLimit+200*ms, "the next primary", func() bool {
				primaries := c.primaries()
				if len(primaries) > 1 {
					c.t.Fatalf("hosts %v are primary at the same time", primaries)
				}
				return len(primaries) == 1 && primaries[0] != old
			})
		}

		run(t, fmt.Sprint("grows/after=", after), options{net: lan}, func(c *cluster) {
			c.setConditions(conditions{roundTrip: 150 * ms})
			partitionLeader(c)
		})

		run(t, fmt.Sprint("shrinks/after=", after), options{net: lan}, func(c *cluster) {
			leader := c.leader()
			c.setAppendLatency(600*ms, leader) // the timeout is only raised while the write is in progress
			c.put(leader, "k", nil)
			// The heartbeat sent 240 ms into the write announces 720 ms, and the next isn't due
			// until the write completes.
			if got, want := c.currentLeaderTimeout(c.followers()[0]), 700*ms; got < want {
				c.t.Errorf("the follower's failover timeout is %v after a slow write, want at least %v", got, want)
			}
			partitionLeader(c)
		})
	}
}

func TestFailoverTimeoutAdaptsToNetworkLatency(t *testing.T) {
	t.Parallel()
	want := func(c *cluster, lo, hi time.Duration) {
		c.t.Helper()
		for _, i := range c.running() {
			if got := c.currentLeaderTimeout(i); got < lo || got > hi {
				c.t.Errorf("failover timeout on %s = %v, want %v to %v", nodeName(i), got, lo, hi)
			}
		}
	}

	run(t, "default", options{net: lan}, func(c *cluster) {
		want(c, leaderTimeout, leaderTimeout)
		c.setConditions(conditions{roundTrip: 150 * ms})
		time.Sleep(time.Second)

		c.setConditions(lan)
		time.Sleep(55 * time.Second)
		want(c, 450*ms, 480*ms)

		time.Sleep(delayWindow - 55*time.Second)
		want(c, leaderTimeout, leaderTimeout)
	})

	for _, timeout := range []time.Duration{100 * ms, 3 * time.Second} {
		tune := func(cfg *engine.Config) { cfg.HeartbeatTimeout = timeout }
		run(t, fmt.Sprint("fixed=", timeout), options{net: lan, tune: tune}, func(c *cluster) {
			time.Sleep(timeout)
			want(c, timeout, timeout)
		})
	}
}

// A slow but stable cluster should have no elections, and its leader should remain primary
// throughout.
func TestSlowButStableClusterKeepsItsLeader(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		roundTrip time.Duration
		inject    func(*cluster)
	}{
		"rtt=80ms":          {80 * ms, nil},
		"rtt=150ms":         {150 * ms, nil},
		"rtt=250ms":         {250 * ms, nil},
		"rtt=400ms":         {400 * ms, nil},
		"append=600ms":      {0, func(c *cluster) { c.setAppendLatency(600*ms, c.running()...) }},
		"a follower dies":   {0, func(c *cluster) { c.killHost(c.followers()[0]) }},
		"connections reset": {0, func(c *cluster) { c.reset(c.leader()) }},
	} {
		run(t, name, options{net: conditions{roundTrip: tc.roundTrip}}, func(c *cluster) {
			leader := c.leader()
			term := c.term()
			if tc.inject != nil {
				tc.inject(c)
			}

			watch := func() {
				for deadline := time.Now().Add(8 * time.Second); time.Now().Before(deadline) && !c.t.Failed(); time.Sleep(5 * ms) {
					if !c.node(leader).Group.Report().Primary {
						c.t.Errorf("the leader stopped being primary; report: %+v", c.node(leader).Group.Report())
					}
				}
			}

			watch()
			defer c.startWriter(leader, 100*ms)()
			watch()
			c.checkLeader(leader, term)
		})
	}
}

// The current leader is paused repeatedly. Each node should adapt its timeout after its first
// pause.
func TestRepeatedLeaderPausesCauseFewElections(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: lan}, func(c *cluster) {
		term := c.term()
		for _, i := range c.running() {
			defer c.startWriter(i, 700*ms)()
		}

		for range 20 { // runs for longer than delayWindow
			c.pause(c.leader(), 400*ms)
			time.Sleep(c.randDuration(9900*ms, 10100*ms))
		}

		if elections := c.term() - term; elections > 3 {
			c.t.Errorf("pausing the leader repeatedly caused %d elections, want at most 3 (one per node)", elections)
		}
	})
}

// renewLeaseAfterSupport makes a voter support an election and then acknowledge a heartbeat from the old leader
// before the vote request arrives. It leaves the old leader primary, but cut off from both followers.
func (c *cluster) renewLeaseAfterSupport() (old, candidate, voter int) {
	old = c.leader()
	candidate = c.rankedFollowers()[0]
	voter = c.rankedFollowers()[1]

	c.setDiskLatency(400*ms, candidate) // delays the vote request, since the term is stored first
	c.partition(old, candidate)
	c.pause(old, 450*ms)
	c.awaitCandidate(450*ms, candidate)
	c.setDiskLatency(0, candidate)

	time.Sleep(330 * ms)
	if !c.node(old).Group.Report().Primary {
		c.t.Fatal("the old leader did not become primary again")
	}
	c.partition(old, voter)
	return old, candidate, voter
}

// The candidate must not become primary while the late heartbeat still counts towards the old leader's lease.
func TestLeasesDoNotOverlapAfterLateHeartbeat(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: lan}, func(c *cluster) {
		old, candidate, _ := c.renewLeaseAfterSupport()
		c.awaitPrecisely(2*heartbeatTimeout, "the next primary", func() bool { return c.node(candidate).Group.Report().Primary })
		if c.node(old).Group.Report().Primary {
			c.t.Error("the old and new leaders are both primary")
		}
	})
}

// The vote request makes the voter forget the old leader. If that election fails, the winner of the
// next one must still wait for the lease to expire.
func TestLeaseIsRememberedAfterFailedElection(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: lan}, func(c *cluster) {
		old, candidate, voter := c.renewLeaseAfterSupport()
		term := c.node(old).Group.Report().Term
		c.awaitPrecisely(heartbeatTimeout, "the vote request", func() bool { return c.node(voter).Group.Report().Term > term })

		c.kill(candidate)
		c.start(candidate)

		c.awaitPrecisely(3*heartbeatTimeout, "the next primary", func() bool { return len(without(c.primaries(), old)) > 0 })
		if c.node(old).Group.Report().Primary {
			c.t.Error("the old and new leaders are both primary")
		}
	})
}

// A voter misses one election, supports the next, and only then hears from the current leader. Its
// support still counts even though its term has changed, so its vote has to report that lease.
func TestLeasesDoNotOverlapIfVoterMissedAnElection(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: lan}, func(c *cluster) {
		candidate := c.leader()
		old := c.followers()[0]
		voter := c.followers()[1]
		c.kill(voter)
		c.must(c.node(candidate).Group.TransferLeadership(context.Background(), nodeName(old)))
		c.awaitPrecisely(3*heartbeatTimeout, "the leader timeout to shrink", func() bool {
			return c.currentLeaderTimeout(candidate) == leaderTimeout
		})
		time.Sleep(heartbeatTimeout) // let the earlier, longer timeouts expire

		c.partition(old, candidate)
		c.pause(old, 450*ms)
		c.setDiskLatency(400*ms, candidate) // delays the vote request, since the term is stored first
		c.start(voter)
		c.awaitCandidate(450*ms, candidate)
		c.setDiskLatency(0, candidate)

		c.awaitPrecisely(400*ms, "the old leader to be primary again", func() bool { return c.node(old).Group.Report().Primary })
		c.partition(old, voter)

		c.awaitPrecisely(3*heartbeatTimeout, "the next primary", func() bool { return len(without(c.primaries(), old)) > 0 })
		if c.node(old).Group.Report().Primary {
			c.t.Error("the old and new leaders are both primary")
		}
	})
}

// A leader that cannot dial its followers can still answer their polls. If the leader timeout has
// reached the heartbeat timeout, it supports an election immediately. Although it has the longest
// log, the followers must not wait for it to call one.
func TestLeaderThatCannotDialDoesNotDelayElection(t *testing.T) {
	t.Parallel()
	const timeout = heartbeatTimeout + ms // a timeout above the default is never shortened
	tune := func(cfg *engine.Config) { cfg.HeartbeatTimeout = timeout }
	for _, nodes := range []int{3, 5} {
		run(t, fmt.Sprint("nodes=", nodes), options{nodes: nodes, net: lan, tune: tune}, func(c *cluster) {
			leader := c.leader()
			for _, i := range c.followers() {
				c.block(leader, i)
			}
			c.mustWrite(timeout+300*ms, "without the leader")
		})
	}
}
