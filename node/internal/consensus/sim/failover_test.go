package sim

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
)

// lan simulates a data centre network.
var lan = conditions{roundTrip: 200 * time.Microsecond}

// With a fast network and fast disks, killing the leader should stall writes for at most 100 ms.
func TestKilledLeaderStallsBriefly(t *testing.T) {
	t.Parallel()
	for seed, nodes := range []int{3, 3, 5, 5} {
		run(t, fmt.Sprintf("nodes=%d,seed=%d", nodes, seed), setup{nodes: nodes, seed: uint64(seed), slow: lan}, func(c *cluster) {
			var longest time.Duration
			for range 10 {
				c.slowDisks(c.between(ms/10, 3*ms), c.initialMembers()...)
				leader := c.leader()
				interrupted := c.writeInBackground(leader)
				time.Sleep(c.between(0, 3*ms))

				c.kill(leader)
				longest = max(longest, c.mustWrite(100*ms, "after the kill"))

				<-interrupted
				c.start(leader)
				time.Sleep(c.between(600*ms, 800*ms))
			}
			c.t.Log("longest stall:", longest)
		})
	}
}

// During shutdown, the leader spends about ten round trips checking its successor. It should keep
// accepting writes in the meantime.
func TestStoppedLeaderStallsBriefly(t *testing.T) {
	t.Parallel()
	const roundTrip = 20 * ms
	for first := time.Duration(0); first < 15*roundTrip; first += 2 * roundTrip {
		run(t, fmt.Sprint("after=", first), setup{slow: conditions{roundTrip: roundTrip}}, func(c *cluster) {
			time.Sleep(time.Second) // wait for the spare connections to open
			stopped := inBackground(c.node(c.leader()).Close)
			time.Sleep(first)

			_, isAcknowledged := c.nextWrite(5 * roundTrip)
			c.check(<-stopped) // a concurrent second Close would freeze virtual time
			if !isAcknowledged {
				c.t.Error("no write was acknowledged within five round trips")
			}
		})
	}
}

// The leader restarts before its followers have redialled. They should still detect the crash,
// because a different process answers on its port.
func TestLeaderRestartsAtOnce(t *testing.T) {
	t.Parallel()
	// The default 250 ms leader timeout could expire during the handshake with the new process.
	longTimeout := func(cfg *engine.Config) { cfg.HeartbeatTimeout = 2 * time.Second }
	// Killing a simulated process takes up to 50 ms, and the followers' dials arrive after 75 ms.
	simulate(t, setup{slow: conditions{roundTrip: 50 * ms}, tune: longTimeout}, func(c *cluster) {
		leader := c.leader()
		term := c.term()

		c.kill(leader)
		c.start(leader)
		c.mustWrite(time.Second, "after the restart")

		if !strings.Contains(c.logs.String(), "the leader has restarted") {
			c.t.Error("no follower logged the leader's restart")
		}
		if now := c.term(); now != term+1 {
			c.t.Errorf("term = %d, want %d", now, term+1)
		}
	})
}

// Writes should resume as soon as a majority is available, no matter how long the outage lasted.
func TestMajorityReturns(t *testing.T) {
	t.Parallel()
	for _, away := range []time.Duration{700 * ms, 3 * time.Second, 7 * time.Second, 25 * time.Second} {
		run(t, fmt.Sprint("processes/outage=", away), setup{slow: lan}, func(c *cluster) {
			down := c.followers()
			c.kill(down...)
			time.Sleep(away)
			c.start(down[0])
			c.mustWrite(500*ms, "after a majority became available")
		})

		run(t, fmt.Sprint("hosts/outage=", away), setup{slow: lan}, func(c *cluster) {
			down := c.followers()
			c.killHost(down[0])
			c.killHost(down[1])
			time.Sleep(away)
			c.heal()
			c.start(down[0])
			c.mustWrite(500*ms, "after a majority became available")
		})

		run(t, fmt.Sprint("network/outage=", away), setup{slow: lan}, func(c *cluster) {
			for _, i := range c.initialMembers() {
				c.separate(i, c.initialMembers()...)
			}
			time.Sleep(away)
			c.heal()
			c.t.Log(c.mustWrite(2*time.Second, "after a majority became available"))
		})
	}
}

// A firewall loses its connection table and drops all packets on existing connections. Each node
// has several spare connections and must not wait for them to time out one by one.
func TestForgottenConnections(t *testing.T) {
	t.Parallel()
	run(t, "all nodes", setup{slow: lan}, func(c *cluster) {
		for _, i := range c.initialMembers() {
			c.forget(i)
		}
		c.t.Log(c.mustWrite(5*time.Second, "after the connections were blackholed"))
		c.awaitReady(15*time.Second, c.initialMembers()...)
	})

	for range 8 { // the result depends on the order in which the connections are used
		run(t, "one follower", setup{slow: lan}, func(c *cluster) {
			follower := c.followers()[0]
			c.forget(follower)
			time.Sleep(1500 * ms)
			c.awaitReady(3*time.Second, follower)
		})
	}
}

// Four of the five nodes can only reach the fifth, the hub. If one of them outranks the hub, the
// hub skips it after two heartbeat timeouts.
func TestStar(t *testing.T) {
	t.Parallel()
	for hub := range 4 {
		run(t, fmt.Sprint("hub=", hub), setup{nodes: 5}, func(c *cluster) {
			spokes := without(c.initialMembers(), c.followers()[hub])
			for _, i := range spokes {
				c.separate(i, spokes...)
			}
			c.t.Log(c.mustWrite(4*time.Second, "in a star topology"))
		})
	}
}

// Shutdown must not wait for a vote from a peer whose disk is hung.
func TestStopBesideAHungVoter(t *testing.T) {
	t.Parallel()
	for hung := range 2 { // in one of the two runs, the stopping node is the candidate
		run(t, fmt.Sprint("hung=", hung), setup{}, func(c *cluster) {
			followers := c.followers()
			slices.SortFunc(followers, func(a, b int) int {
				return cmp.Compare(c.node(a).Group.Report().Member, c.node(b).Group.Report().Member)
			})

			c.hosts[followers[hung]].isHung.Store(true)
			c.kill(c.leader())
			time.Sleep(300 * ms)

			began := time.Now()
			c.check(c.stop(followers[1-hung]))
			if took := time.Since(began); took > 500*ms {
				c.t.Errorf("shutdown took %v, want at most 500ms", took)
			}
		})
	}
}

// A voter's disk hangs while it is storing its vote. Once the old leader is back, the candidate can
// form a majority without that vote and should stop waiting for it.
func TestHungVoterDelaysNoMajority(t *testing.T) {
	t.Parallel()
	for hung := range 2 {
		run(t, fmt.Sprint("follower=", hung), setup{}, func(c *cluster) {
			leader := c.leader()
			c.hosts[c.followers()[hung]].isHung.Store(true)
			c.kill(leader)
			time.Sleep(500 * ms)
			c.start(leader)
			c.t.Log(c.mustWrite(5*time.Second, "after a majority became available"))
		})
	}
}

// A candidate's disk hangs while it is abandoning a lost election to call a new one. It must still
// be able to shut down.
func TestCandidateWithAHungDiskStops(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		followers := c.rankedFollowers()
		candidate := followers[0]

		c.hosts[followers[1]].isHung.Store(true)
		c.kill(leader)
		time.Sleep(300 * ms)
		c.hosts[candidate].isHung.Store(true)
		c.start(leader)
		time.Sleep(3 * time.Second)

		stopped := inBackground(func() error { return c.stop(candidate) })
		defer func() { // unblock a stuck shutdown before the cluster is closed
			c.hosts[candidate].isHung.Store(false)
			time.Sleep(time.Second)
		}()
		if err := c.resultWithin(10*time.Second, "shutdown", stopped); err == nil {
			c.t.Error("Close returned nil, want an error because the disk is hung")
		}
	})
}

// The leader's election request has to wait for a new connection and is overtaken by heartbeats.
// The follower will still act on the request, so its responses to those heartbeats must not count
// towards the lease.
func TestLeaderWhoseRequestIsLateIsNotPrimary(t *testing.T) {
	t.Parallel()
	for _, away := range []time.Duration{1550 * ms, 1650 * ms, 1750 * ms} {
		run(t, fmt.Sprint("outage=", away), setup{slow: conditions{roundTrip: 60 * ms}}, func(c *cluster) {
			old := c.leader()
			follower := c.followers()[0]
			absent := c.followers()[1]

			c.separate(absent, old, follower)
			c.separate(old, follower)
			c.refuse(old, follower)
			c.resetFrom(old, follower)
			time.Sleep(away)
			c.heal()
			c.separate(absent, old, follower)

			var hasAsked atomic.Bool
			c.listen(func(way route, data []byte) {
				if way == (route{old, follower}) && bytes.Contains(data, []byte(`"election"`)) {
					hasAsked.Store(true)
				}
			})

			for range 1000 {
				group := c.node(old).Group
				before := group.Report()
				changed := group.Changed(before.Epoch)
				time.Sleep(ms) // shorter than both a round trip and the report interval
				if !hasAsked.Swap(false) {
					continue
				}

				if before.Primary {
					select {
					case <-changed:
					case <-time.After(time.Microsecond):
						c.t.Fatal("leader tasks and waiting health checks were not notified that the node is no longer primary")
					}
				}
				if group.Report().Primary {
					c.t.Fatal("the leader is still primary after requesting an election")
				}
			}
		})
	}
}

// A leader that has lost its majority requests an election, and its last follower takes part. The
// leader then hears from a voter that missed the election. It must not combine that response with
// the follower's earlier one to become primary again.
func TestLeaderThatAskedForAnElectionIsNoSecondPrimary(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 5}, func(c *cluster) {
		old := c.leader()
		followers := c.followers()
		last := followers[0]
		absent := followers[1]
		electors := without(followers, absent)

		c.separate(absent, electors...)
		c.separate(old, without(followers, last)...)

		var hasAsked atomic.Bool
		c.listen(func(way route, data []byte) {
			if way == (route{old, last}) && bytes.Contains(data, []byte(`"election"`)) {
				hasAsked.Store(true)
			}
		})
		c.within(2*time.Second, "the leader to request an election", hasAsked.Load)
		time.Sleep(ms)

		c.separate(old, last)
		c.within(500*ms, "the next primary", func() bool {
			return slices.ContainsFunc(electors, func(i int) bool { return c.node(i).Group.Report().Primary })
		})

		c.heal()
		c.separate(old, electors...)
		c.separate(absent, electors...)
		for range 100 {
			time.Sleep(10 * ms)
			if c.node(old).Group.Report().Primary {
				c.t.Fatal("the old and new leaders are both primary")
			}
		}
	})
}
