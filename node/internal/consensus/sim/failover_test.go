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

// lan is a network within a data centre.
var lan = conditions{roundTrip: 200 * time.Microsecond}

// When all is fast, a killed leader stalls a write for at most 100 ms.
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
			c.t.Log("the longest stall:", longest)
		})
	}
}

// A leader that stops takes writes while it checks its successor, which needs about ten round trips.
func TestStoppedLeaderStallsBriefly(t *testing.T) {
	t.Parallel()
	const roundTrip = 20 * ms
	for first := time.Duration(0); first < 15*roundTrip; first += 2 * roundTrip {
		run(t, fmt.Sprint("after=", first), setup{slow: conditions{roundTrip: roundTrip}}, func(c *cluster) {
			time.Sleep(time.Second) // the spare connections are opened
			stopped := inBackground(c.node(c.leader()).Close)
			time.Sleep(first)
			_, isAcknowledged := c.nextWrite(5 * roundTrip)
			c.check(<-stopped) // virtual time would stand still during a second Close
			if !isAcknowledged {
				c.t.Error("no write was acknowledged within five round trips")
			}
		})
	}
}

// The leader is back before its followers have asked why its connections ended. They find another
// process at its port, and so they know that it has crashed.
func TestLeaderRestartsAtOnce(t *testing.T) {
	t.Parallel()
	// A leader timeout of 250 ms could expire before the handshake with the new process is complete.
	longTimeout := func(cfg *engine.Config) { cfg.HeartbeatTimeout = 2 * time.Second }
	// The simulator may need 50 ms to end a process. The followers' dials arrive after 75 ms.
	simulate(t, setup{slow: conditions{roundTrip: 50 * ms}, tune: longTimeout}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		c.kill(leader)
		c.start(leader)
		c.mustWrite(time.Second, "after the restart")
		if !strings.Contains(c.logs.String(), "the leader has restarted") {
			c.t.Error("no follower has logged that the leader has restarted")
		}
		if now := c.term(); now != term+1 {
			c.t.Errorf("term = %d, want %d", now, term+1)
		}
	})
}

// A majority that is back takes a write at once, however long it was away.
func TestMajorityReturns(t *testing.T) {
	t.Parallel()
	for _, away := range []time.Duration{700 * ms, 3 * time.Second, 7 * time.Second, 25 * time.Second} {
		run(t, fmt.Sprint("processes/away=", away), setup{slow: lan}, func(c *cluster) {
			down := c.followers()
			c.kill(down...)
			time.Sleep(away)
			c.start(down[0])
			c.mustWrite(500*ms, "after the return")
		})
		run(t, fmt.Sprint("hosts/away=", away), setup{slow: lan}, func(c *cluster) {
			down := c.followers()
			c.killHost(down[0])
			c.killHost(down[1])
			time.Sleep(away)
			c.heal()
			c.start(down[0])
			c.mustWrite(500*ms, "after the return")
		})
		run(t, fmt.Sprint("network/away=", away), setup{slow: lan}, func(c *cluster) {
			for _, i := range c.initialMembers() {
				c.separate(i, c.initialMembers()...)
			}
			time.Sleep(away)
			c.heal()
			c.t.Log(c.mustWrite(2*time.Second, "after the return"))
		})
	}
}

// A firewall forgets all connections, and drops their packets. Each node has several spare ones, and
// must not wait for a timeout of each.
func TestForgottenConnections(t *testing.T) {
	t.Parallel()
	run(t, "of all nodes", setup{slow: lan}, func(c *cluster) {
		for _, i := range c.initialMembers() {
			c.forget(i)
		}
		c.t.Log(c.mustWrite(5*time.Second, "after the connections were forgotten"))
		c.awaitReady(15*time.Second, c.initialMembers()...)
	})
	for range 8 { // the result depends on the order in which the connections are used
		run(t, "of a follower", setup{slow: lan}, func(c *cluster) {
			follower := c.followers()[0]
			c.forget(follower)
			time.Sleep(1500 * ms)
			c.awaitReady(3*time.Second, follower)
		})
	}
}

// Of five nodes, each reaches only one, the hub. If another voter ranks first, the hub passes it
// over after two heartbeat timeouts.
func TestStar(t *testing.T) {
	t.Parallel()
	for hub := range 4 {
		run(t, fmt.Sprint("hub=", hub), setup{nodes: 5}, func(c *cluster) {
			spokes := without(c.initialMembers(), c.followers()[hub])
			for _, i := range spokes {
				c.separate(i, spokes...)
			}
			c.t.Log(c.mustWrite(4*time.Second, "in the star"))
		})
	}
}

// A node that stops does not wait for the vote of another one whose disk hangs.
func TestStopBesideAHungVoter(t *testing.T) {
	t.Parallel()
	for hung := range 2 { // in one of the runs, the node that stops is the candidate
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
				c.t.Errorf("the stop took %v, want at most 500ms", took)
			}
		})
	}
}

// A voter's disk hangs while it writes its vote. The candidate does not wait for that vote once the old
// leader is back, with which it has a majority.
func TestHungVoterDelaysNoMajority(t *testing.T) {
	t.Parallel()
	for hung := range 2 {
		run(t, fmt.Sprint("follower=", hung), setup{}, func(c *cluster) {
			leader := c.leader()
			c.hosts[c.followers()[hung]].isHung.Store(true)
			c.kill(leader)
			time.Sleep(500 * ms)
			c.start(leader)
			c.t.Log(c.mustWrite(5*time.Second, "after the return"))
		})
	}
}

// A candidate's disk hangs while it ends a lost election to call the next one. The node still stops.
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
		defer func() { // so a stop that waits for the disk ends before the cluster closes
			c.hosts[candidate].isHung.Store(false)
			time.Sleep(time.Second)
		}()
		if err := c.resultWithin(10*time.Second, "the stop", stopped); err == nil {
			c.t.Error("Close returned nil, want an error because the disk hangs")
		}
	})
}

// A leader's request for an election waits for a new connection, and its heartbeats overtake it. The follower
// then acts on the request, so its responses to those heartbeats no longer count.
func TestLeaderWhoseRequestIsLateIsNotPrimary(t *testing.T) {
	t.Parallel()
	for _, away := range []time.Duration{1550 * ms, 1650 * ms, 1750 * ms} {
		run(t, fmt.Sprint("away=", away), setup{slow: conditions{roundTrip: 60 * ms}}, func(c *cluster) {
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
				time.Sleep(ms) // less than a round trip, and than the interval of reports
				if !hasAsked.Swap(false) {
					continue
				}
				if before.Primary {
					select {
					case <-changed:
					case <-time.After(time.Microsecond):
						c.t.Fatal("leader tasks and waiting health checks are not told that the role has ended")
					}
				}
				if group.Report().Primary {
					c.t.Fatal("the leader is primary, although it has just asked for an election")
				}
			}
		})
	}
}

// A leader without a majority asks its last follower for an election, in which that follower takes part.
// Then a voter responds that knows nothing of it. The follower's earlier response no longer counts.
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
		c.within(2*time.Second, "the leader to ask for an election", hasAsked.Load)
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
				c.t.Fatal("the old leader is primary too")
			}
		}
	})
}
