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
func TestWritesResumeQuicklyAfterLeaderCrash(t *testing.T) {
	t.Parallel()
	for seed, nodes := range []int{3, 3, 5, 5} {
		run(t, fmt.Sprintf("nodes=%d,seed=%d", nodes, seed), options{nodes: nodes, seed: uint64(seed), net: lan}, func(c *cluster) {
			var longest time.Duration
			for range 10 {
				c.setDiskLatency(c.randDuration(ms/10, 3*ms), c.initialMembers()...)
				leader := c.leader()
				interrupted := c.writeInBackground(leader)
				time.Sleep(c.randDuration(0, 3*ms))

				c.kill(leader)
				longest = max(longest, c.mustWrite(100*ms, "after the kill"))

				<-interrupted
				c.start(leader)
				time.Sleep(c.randDuration(600*ms, 800*ms))
			}
			c.t.Log("longest stall:", longest)
		})
	}
}

// Followers connect to a new leader only after a moment, and must notice a crash before that too.
func TestLeaderThatCrashesAtOnceIsReplacedQuickly(t *testing.T) {
	t.Parallel()
	for delay := time.Duration(0); delay <= 20*ms; delay += 5 * ms / 2 {
		run(t, fmt.Sprint("after=", delay), options{nodes: 5, net: lan}, func(c *cluster) {
			time.Sleep(time.Second) // wait for the spare connections to open
			c.kill(c.leader())
			c.awaitPrecisely(100*ms, "a new leader", func() bool { return c.leader() >= 0 })
			time.Sleep(delay)

			c.kill(c.leader())
			c.t.Log("stall:", c.mustWrite(100*ms, "after the second kill"))
		})
	}
}

// During shutdown, the leader spends about ten round trips checking its successor. It should keep
// accepting writes in the meantime.
func TestWritesContinueDuringLeaderShutdown(t *testing.T) {
	t.Parallel()
	const roundTrip = 20 * ms
	for delay := time.Duration(0); delay < 15*roundTrip; delay += 2 * roundTrip {
		run(t, fmt.Sprint("after=", delay), options{net: conditions{roundTrip: roundTrip}}, func(c *cluster) {
			time.Sleep(time.Second) // wait for the spare connections to open
			stopped := inBackground(c.node(c.leader()).Close)
			time.Sleep(delay)

			_, ok := c.timeNextWrite(5 * roundTrip)
			c.must(<-stopped) // a concurrent second Close would freeze virtual time
			if !ok {
				c.t.Error("no write was acknowledged within five round trips while the leader was shutting down")
			}
		})
	}
}

// The leader restarts before its followers have redialled. They should still detect the crash,
// because a different process answers on its port.
func TestFollowersDetectCrashEvenIfLeaderRestartsAtOnce(t *testing.T) {
	t.Parallel()
	// The default 250 ms leader timeout could expire during the handshake with the new process.
	longTimeout := func(cfg *engine.Config) { cfg.HeartbeatTimeout = 2 * time.Second }
	// Killing a simulated process takes up to 50 ms, and the followers' dials arrive after 75 ms.
	simulate(t, options{net: conditions{roundTrip: 50 * ms}, tune: longTimeout}, func(c *cluster) {
		leader := c.leader()
		term := c.term()

		c.kill(leader)
		c.start(leader)
		c.mustWrite(time.Second, "after the restart")

		if !strings.Contains(c.logs.String(), "the leader has restarted") {
			c.t.Error("no follower logged the leader's restart")
		}
		if got := c.term(); got != term+1 {
			c.t.Errorf("term after the leader restarted = %d, want %d (one election)", got, term+1)
		}
	})
}

// Writes should resume as soon as a majority is available, no matter how long the outage lasted.
func TestWritesResumeWhenMajorityReturns(t *testing.T) {
	t.Parallel()
	for _, outage := range []time.Duration{700 * ms, 3 * time.Second, 7 * time.Second, 25 * time.Second} {
		run(t, fmt.Sprint("processes/outage=", outage), options{net: lan}, func(c *cluster) {
			down := c.followers()
			c.kill(down...)
			time.Sleep(outage)
			c.start(down[0])
			c.mustWrite(500*ms, "after a majority became available")
		})

		run(t, fmt.Sprint("hosts/outage=", outage), options{net: lan}, func(c *cluster) {
			down := c.followers()
			c.killHost(down[0])
			c.killHost(down[1])
			time.Sleep(outage)
			c.heal()
			c.start(down[0])
			c.mustWrite(500*ms, "after a majority became available")
		})

		run(t, fmt.Sprint("network/outage=", outage), options{net: lan}, func(c *cluster) {
			for _, i := range c.initialMembers() {
				c.partition(i, c.initialMembers()...)
			}
			time.Sleep(outage)
			c.heal()
			c.t.Log(c.mustWrite(2*time.Second, "after a majority became available"))
		})
	}
}

// A firewall loses its connection table and drops all packets on existing connections. Each node
// has several spare connections and must not wait for them to time out one by one.
func TestClusterRecoversFromBlackholedConnections(t *testing.T) {
	t.Parallel()
	run(t, "all nodes", options{net: lan}, func(c *cluster) {
		for _, i := range c.initialMembers() {
			c.blackhole(i)
		}
		c.t.Log(c.mustWrite(5*time.Second, "after the connections were blackholed"))
		c.awaitReady(15*time.Second, c.initialMembers()...)
	})

	for range 8 { // the result depends on the order in which the connections are used
		run(t, "one follower", options{net: lan}, func(c *cluster) {
			follower := c.followers()[0]
			c.blackhole(follower)
			time.Sleep(1500 * ms)
			c.awaitReady(3*time.Second, follower)
		})
	}
}

// Four of the five nodes can only reach the fifth, the hub. If one of them outranks the hub, the
// hub skips it after two heartbeat timeouts.
func TestLeaderIsElectedIfOnlyOneNodeCanReachTheRest(t *testing.T) {
	t.Parallel()
	for hub := range 4 {
		run(t, fmt.Sprint("hub=", hub), options{nodes: 5}, func(c *cluster) {
			spokes := without(c.initialMembers(), c.followers()[hub])
			for _, i := range spokes {
				c.partition(i, spokes...)
			}
			c.t.Log(c.mustWrite(4*time.Second, "in a star topology"))
		})
	}
}

// Shutdown must not wait for a vote from a peer whose disk is hung.
func TestShutdownDoesNotWaitForHungVoter(t *testing.T) {
	t.Parallel()
	for hung := range 2 { // in one of the two runs, the stopping node is the candidate
		run(t, fmt.Sprint("hung=", hung), options{}, func(c *cluster) {
			followers := c.followers()
			slices.SortFunc(followers, func(a, b int) int {
				return cmp.Compare(c.node(a).Group.Report().Member, c.node(b).Group.Report().Member)
			})

			c.hosts[followers[hung]].diskHung.Store(true)
			c.kill(c.leader())
			time.Sleep(300 * ms)

			start := time.Now()
			c.must(c.stop(followers[1-hung]))
			if took := time.Since(start); took > 500*ms {
				c.t.Errorf("shutdown took %v, want at most 500ms", took)
			}
		})
	}
}

// A voter's disk hangs while it is storing its vote. Once the old leader is back, the candidate can
// form a majority without that vote and should stop waiting for it.
func TestHungVoterDoesNotBlockElection(t *testing.T) {
	t.Parallel()
	for hung := range 2 {
		run(t, fmt.Sprint("follower=", hung), options{}, func(c *cluster) {
			leader := c.leader()
			c.hosts[c.followers()[hung]].diskHung.Store(true)
			c.kill(leader)
			time.Sleep(500 * ms)
			c.start(leader)
			c.t.Log(c.mustWrite(5*time.Second, "after a majority became available"))
		})
	}
}

// A candidate's disk hangs while it is abandoning a lost election to call a new one. It must still
// be able to shut down.
func TestCandidateWithHungDiskCanShutDown(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		followers := c.rankedFollowers()
		candidate := followers[0]

		c.hosts[followers[1]].diskHung.Store(true)
		c.kill(leader)
		time.Sleep(300 * ms)
		c.hosts[candidate].diskHung.Store(true)
		c.start(leader)
		time.Sleep(3 * time.Second)

		stopped := inBackground(func() error { return c.stop(candidate) })
		defer func() { // unblock a stuck shutdown before the cluster is closed
			c.hosts[candidate].diskHung.Store(false)
			time.Sleep(time.Second)
		}()
		if err := c.awaitResult(10*time.Second, "shutdown", stopped); err == nil {
			c.t.Error("Close returned nil, want an error because the disk is hung")
		}
	})
}

// The leader's election request has to wait for a new connection and is overtaken by heartbeats.
// The follower will still act on the request, so its responses to those heartbeats must not count
// towards the lease.
func TestLeaderGivesUpLeaseWhenItRequestsElection(t *testing.T) {
	t.Parallel()

	// raft's timers are random, so the leader holds a lease at that moment in only about half of
	// the runs.
	const maxRuns, wantChecks = 60, 3
	checks := 0
	for i := 0; i < maxRuns && checks < wantChecks; i++ {
		simulate(t, options{seed: *firstSeed + uint64(i), net: conditions{roundTrip: 60 * ms}}, func(c *cluster) {
			if c.checkLeaseAfterOutage(c.randDuration(1550*ms, 1750*ms)) {
				checks++
			}
		})
	}

	if checks < wantChecks {
		t.Errorf("the primary requested an election in %d of %d runs, want %d", checks, maxRuns, wantChecks)
	}
}

// checkLeaseAfterOutage isolates the leader, reconnects it to one follower, and checks that it is
// not primary after any election request. It reports whether the leader was primary before one.
func (c *cluster) checkLeaseAfterOutage(outage time.Duration) (hadLease bool) {
	old := c.leader()
	follower := c.followers()[0]
	absent := c.followers()[1]

	c.partition(absent, old, follower)
	c.partition(old, follower)
	c.refuse(old, follower)
	c.resetFrom(old, follower)
	time.Sleep(outage)
	c.heal()
	c.partition(absent, old, follower)

	var requested atomic.Bool
	c.setTap(func(r route, data []byte) {
		if r == (route{old, follower}) && bytes.Contains(data, []byte(`"election"`)) {
			requested.Store(true)
		}
	})

	for range 1000 {
		group := c.node(old).Group
		before := group.Report()
		changed := group.Changed(before.Epoch)
		time.Sleep(ms) // shorter than both a round trip and the report interval
		if !requested.Swap(false) {
			continue
		}

		if before.Primary {
			hadLease = true
			select {
			case <-changed:
			case <-time.After(time.Microsecond):
				c.t.Fatal("the node stopped being primary without signalling a role change")
			}
		}
		if group.Report().Primary {
			c.t.Fatal("the leader is still primary after requesting an election")
		}
	}
	return hadLease
}

// A leader that has lost its majority requests an election, and its last follower takes part. The
// leader then hears from a voter that missed the election. It must not combine that response with
// the follower's earlier one to become primary again.
func TestLeaderCannotRegainLeaseAfterRequestingElection(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 5}, func(c *cluster) {
		old := c.leader()
		followers := c.followers()
		last := followers[0]
		absent := followers[1]
		electors := without(followers, absent)

		c.partition(absent, electors...)
		c.partition(old, without(followers, last)...)

		var requested atomic.Bool
		c.setTap(func(r route, data []byte) {
			if r == (route{old, last}) && bytes.Contains(data, []byte(`"election"`)) {
				requested.Store(true)
			}
		})
		c.awaitPrecisely(2*time.Second, "the leader to request an election", requested.Load)
		time.Sleep(ms)

		c.partition(old, last)
		c.awaitPrecisely(500*ms, "the next primary", func() bool {
			return slices.ContainsFunc(electors, func(i int) bool { return c.node(i).Group.Report().Primary })
		})

		c.heal()
		c.partition(old, electors...)
		c.partition(absent, electors...)
		for range 100 {
			time.Sleep(10 * ms)
			if c.node(old).Group.Report().Primary {
				c.t.Fatal("the old and new leaders are both primary")
			}
		}
	})
}
