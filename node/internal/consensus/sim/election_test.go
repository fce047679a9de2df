package sim

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/engine"
)

// longElectionTimeout raises the election timeout so that a scenario fails if it ever has to wait
// for one.
func longElectionTimeout(cfg *engine.Config) { cfg.ElectionTimeout = time.Minute }

// awaitCandidate waits until raft enters the candidate state on host.
func (c *cluster) awaitCandidate(limit time.Duration, host int) {
	c.t.Helper()
	c.await(limit, nodeName(host)+" to become a candidate", func() bool {
		return c.node(host).Group.Report().Role == healthcheck.RoleCandidate
	})
}

// Any two out of three voters should elect a leader as soon as both are running, regardless of what
// they knew about the previous leader.
func TestLeaderIsElectedAsSoonAsMajorityIsRunning(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(c *cluster, leader, down int){
		"the leader restarts": func(c *cluster, leader, _ int) {
			c.kill(leader)
			c.start(leader)
		},
		"a follower with a shorter log returns": func(c *cluster, leader, down int) {
			c.put(leader, "a", nil)
			c.kill(leader)
			c.start(down)
		},
		"both voters restart": func(c *cluster, _, _ int) {
			both := c.running()
			c.kill(both...)
			c.start(both...)
		},
		"the cluster is new": func(c *cluster, _, _ int) { // only the bootstrapping node has log entries
			c.kill(c.initialMembers()...)
			for _, i := range c.initialMembers() {
				c.removeDataDir(i)
			}
			c.start(c.initialMembers()...)
		},
	} {
		run(t, name, options{}, func(c *cluster) {
			down := c.followers()[0]
			c.kill(down)

			interrupt(c, c.leader(), down)

			c.mustWrite(resumeLimit, "with a majority running")
		})
	}
}

func TestCandidateWinsWhenAVoterReturns(t *testing.T) {
	t.Parallel()
	simulate(t, options{tune: longElectionTimeout}, func(c *cluster) {
		leader := c.leader()
		down := c.followers()[0]
		survivor := c.followers()[1]
		c.kill(down)
		c.put(leader, "a", nil) // so that only the survivor can win
		c.kill(leader)
		c.awaitCandidate(maxRaftTimeout, survivor)

		c.start(down)
		c.mustWrite(resumeLimit, "after the voter returned")
		if got := c.leader(); got != survivor {
			c.t.Errorf("leader = %s, want %s, which has the longer log", nodeName(got), nodeName(survivor))
		}
	})
}

// The voters must stop waiting for a candidate that crashes before requesting their votes.
func TestVotersDoNotWaitForCrashedCandidate(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 5, tune: longElectionTimeout}, func(c *cluster) {
		candidate := c.rankedFollowers()[0]
		c.hosts[candidate].diskHung.Store(true)
		c.kill(c.leader())
		c.awaitCandidate(failoverLimit, candidate)
		time.Sleep(200 * ms) // let the others learn of the candidate from its polls

		c.kill(candidate)
		c.mustWrite(resumeLimit, "after the candidate's crash")
	})
}

// A voter that is shutting down won't call an election, so the other voter must not defer to it.
func TestElectionDoesNotWaitForVoterThatIsShuttingDown(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		stopping := c.rankedFollowers()[0]
		c.writeInBackground(stopping) // shutdown blocks until this write completes
		synctest.Wait()
		go c.node(stopping).Group.Drain()
		synctest.Wait()
		c.killLeader()
	})
}

// A former leader still has connections in raft's pool. They go stale when a peer restarts, which
// must not prevent the node from getting that peer's vote.
func TestVoteSucceedsDespiteStaleConnection(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		former := c.rankedFollowers()[0]
		restarted := c.rankedFollowers()[1]

		c.makeLeader(former)
		time.Sleep(heartbeatTimeout) // let heartbeats fill the pool
		c.makeLeader(leader)
		c.kill(restarted)
		c.start(restarted)
		c.settle(resumeLimit)
		time.Sleep(heartbeatTimeout) // wait for the liveness connection

		term := c.term()
		c.killLeader()
		c.checkLeader(former, term+1)
	})
}

// At startup, and when the leader goes silent, the voters should agree on a single election before
// raft's own timers fire. The cause is logged in one line.
func TestSilentLeaderIsReplacedInOneElection(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		const startupCause = "no contact with a leader since this node started"
		before := c.logged("election called")
		if len(before) == 0 || before[0]["cause"] != startupCause {
			c.t.Errorf("elections logged at startup = %v, want the first to have cause %q", before, startupCause)
		}

		leader := c.leader()
		term := c.term()
		follower := c.followers()[0]
		c.pause(leader, 2*heartbeatTimeout)
		if took := c.timeWrite(follower); took > heartbeatTimeout+resumeLimit {
			c.t.Errorf("the first write took %v, want at most %v", took, heartbeatTimeout+resumeLimit)
		}

		if got := c.term(); got != term+1 {
			c.t.Errorf("term after the leader was paused = %d, want %d (one election)", got, term+1)
		}

		called := c.logged("election called")[len(before):]
		if len(called) != 1 {
			c.t.Fatalf("%d elections were called, want 1: %v", len(called), called)
		}
		for field, want := range map[string]any{
			"cause":  "no contact with a leader within the leader timeout (250ms)",
			"node":   nodeName(c.leader()),
			"leader": nodeName(leader),
			"term":   float64(term),
			"agreed": 2.0,
			"late":   "0s",
		} {
			if got := called[0][field]; got != want {
				c.t.Errorf("election log message: field %s = %v, want %v", field, got, want)
			}
		}

		if silence, _ := time.ParseDuration(fmt.Sprint(called[0]["silence"])); silence < leaderTimeout {
			c.t.Errorf("logged duration of the leader's silence = %v, want at least %v", silence, leaderTimeout)
		}
	})
}

// After a long outage, a follower should hear from the leader as soon as it returns. Left to
// itself, raft would back off for a second between heartbeats and even longer between appends.
func TestLeaderContactsRestartedFollowerPromptly(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		follower := c.followers()[0]
		for range 4 {
			c.kill(follower)
			time.Sleep(c.randDuration(5*time.Second, 6*time.Second))
			c.start(follower)
			c.awaitReady(200*ms, follower) // heartbeats are retried every 50 ms
		}
	})
}

// A candidate stores a new term but is partitioned before it can request votes, so the old leader
// stays in place. The leader must find out about the new term when the candidate returns, even
// though raft ignores the term in heartbeat responses.
func TestMemberWithHigherTermCanRejoin(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		candidate := c.rankedFollowers()[0]
		c.setDiskLatency(2*failoverLimit, candidate)
		c.fakeCrash(leader)
		c.awaitCandidate(failoverLimit, candidate)

		c.heal()
		c.fakeCrash(candidate)
		c.await(heartbeatTimeout, "the term to increase", func() bool { return c.term() > term })

		c.kill(candidate)
		c.setDiskLatency(0, candidate)
		c.heal()
		time.Sleep(heartbeatTimeout) // wait for an append to the candidate to fail
		c.checkLeader(leader, term)

		c.start(candidate)
		c.settle(heartbeatTimeout)
	})
}

// A poll takes so long that raft's own timer fires, making the voter a candidate and clearing the
// leader it suspected. The voter should still call an election when the poll completes.
func TestElectionStartsEvenIfVotersRespondSlowly(t *testing.T) {
	t.Parallel()
	const leader, candidate, voter = 0, 1, 2
	const roundTrip = 600 * ms
	tune := func(cfg *engine.Config) {
		longElectionTimeout(cfg)
		cfg.RPCTimeout = 2 * time.Second
		cfg.HeartbeatTimeout = roundTrip / 10 // raft's timer fires during the first poll
		if cfg.Name == nodeName(voter) {
			cfg.HeartbeatTimeout = 2 * time.Second // keeps raft in the follower state
		}
	}

	simulate(t, options{tune: tune}, func(c *cluster) {
		c.makeLeader(leader)
		time.Sleep(heartbeatTimeout) // wait for the liveness connections

		term := c.term()
		c.cut(leader, voter)
		c.put(leader, "a", nil) // so that the candidate ranks first
		c.kill(leader)
		c.reset(leader)
		c.heal()
		synctest.Wait() // let crash detection dial while the network is still fast
		c.setConditions(conditions{roundTrip: roundTrip})

		c.awaitCandidate(roundTrip, candidate)
		// Ending raft's candidacy uses one term, and the election uses another.
		c.await(roundTrip+roundTrip/2, "the election after the poll", func() bool { return c.term() == term+2 })
		c.setConditions(lan)
		c.mustWrite(2*roundTrip+resumeLimit, "after the election")
	})
}

// If a vote can no longer arrive, the candidate should give up on it without waiting for the
// request's stall timeout.
func TestCandidateStopsWaitingForLostVote(t *testing.T) {
	t.Parallel()
	// A poll that fails or hangs on a blackholed connection is only counted after the RPC timeout.
	// Allow additional time for the next poll to reconnect and for the election itself.
	limit := func(c *cluster, candidate int) time.Duration {
		return 2*c.node(candidate).Config().RPCTimeout + heartbeatTimeout + resumeLimit
	}

	run(t, "the voter's disk hangs", options{}, func(c *cluster) {
		leader := c.leader()
		candidate := c.rankedFollowers()[0]
		c.hosts[c.rankedFollowers()[1]].diskHung.Store(true)
		c.kill(leader)
		c.awaitCandidate(failoverLimit, candidate)
		c.start(leader)
		c.mustWrite(limit(c, candidate), "after the old leader's return")
	})

	run(t, "the request is lost", options{net: conditions{roundTrip: 10 * ms}}, func(c *cluster) {
		term := c.term()
		followers := c.rankedFollowers()
		candidate := followers[0]
		c.kill(c.leader())
		c.awaitPrecisely(resumeLimit, "the election", func() bool { return c.term() > term })
		synctest.Wait() // the request is now in flight

		c.blackholeBusy(candidate, followers[1])
		c.mustWrite(limit(c, candidate), "after the request was lost")
		if got := c.term(); got == term+1 {
			c.t.Error("the first election succeeded, but its vote request should have been lost")
		}
	})
}

// The candidate is paused between requesting votes and its next poll, as can happen on a busy
// machine. The others form a leaderless majority, but must not throw their votes away by starting
// another election.
func TestVotersWaitForPausedCandidate(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 5, net: conditions{roundTrip: 10 * ms}}, func(c *cluster) {
		term := c.term()
		candidate := c.rankedFollowers()[0]
		c.kill(c.leader())
		c.awaitPrecisely(resumeLimit, "the election", func() bool { return c.term() > term })
		synctest.Wait() // the requests are now in flight

		c.pause(candidate, 600*ms)
		c.mustWrite(600*ms+resumeLimit, "after the candidate's pause")
		c.checkLeader(candidate, term+1)
	})
}

// A voter is partitioned just as it calls an election, having already voted for itself in the next
// term. The leader carries on and later goes silent without ever seeing that term. The other
// follower therefore loses its first election, and must retry without waiting for the silent
// leader's vote.
func TestDefeatedCandidateRetriesWithoutWaitingForTimeout(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: lan}, func(c *cluster) {
		leader := c.leader()
		followers := c.rankedFollowers()
		alreadyVoted := followers[0]

		c.setDiskLatency(5*ms, alreadyVoted)
		c.partition(leader, followers...)
		c.awaitPrecisely(time.Second, "the election to start", func() bool {
			return c.node(alreadyVoted).Group.Report().Role == "candidate"
		})

		c.heal()
		c.partition(alreadyVoted, leader, followers[1])
		time.Sleep(3300 * ms)
		c.put(leader, "a", nil)

		c.heal()
		c.partition(leader, followers...)
		c.t.Log(c.mustWrite(heartbeatTimeout+resumeLimit, "after the leader was cut off"))
	})
}

// Before it can call an election, a voter has to end its previous candidacy, which requires a write
// to its slow disk. raft's timers fire on the other voters in the meantime. They must not start
// their own elections, because the extra disk writes would delay this one.
func TestVotersWaitForCandidateWithSlowDisk(t *testing.T) {
	t.Parallel()
	const candidate = 4
	const fsync = 4 * time.Second // upper bound on raft's first timeout after startup
	tune := func(cfg *engine.Config) {
		tolerateHungDisks(cfg)
		if cfg.Name == nodeName(candidate) {
			longElectionTimeout(cfg) // keep its first candidacy from timing out
		}
	}

	simulate(t, options{nodes: 5, tune: tune}, func(c *cluster) {
		term := c.term()
		c.kill(0, 1, 2, 3)
		c.awaitCandidate(maxRaftTimeout, candidate)

		c.setDiskLatency(fsync, candidate)
		c.start(1, 2, 3)
		c.setDiskLatency(fsync, 1, 2, 3)

		// Allow four writes: two terms on the candidate, then a term and a vote on each voter.
		c.await(4*fsync+resumeLimit, "the candidate to win", func() bool { return c.leader() == candidate })
		if got := c.term(); got != term+2 {
			c.t.Errorf("term after the slow candidate's election = %d, want %d", got, term+2)
		}
	})
}

// Only the lowest-ranked voter can reach a majority, so it skips the others. It must win even
// though storing its term and vote takes longer than raft's election timeout.
func TestSlowVoterWinsIfNoOtherCanReachMajority(t *testing.T) {
	t.Parallel()
	for range 2 { // repeat, since raft's timers are randomised
		run(t, "star", options{nodes: 4}, func(c *cluster) {
			const fsync = 2 * time.Second
			spokes := c.rankedFollowers()[:2]
			c.setDiskLatency(fsync, c.rankedFollowers()[2])
			c.put(c.leader(), "a", nil) // let the hub notice that its disk is slow
			time.Sleep(2 * fsync)
			c.settle(heartbeatTimeout)

			term := c.term()
			for _, i := range spokes {
				c.partition(i, spokes...)
			}
			c.kill(c.leader())

			c.await(slowLimit, "the next leader", func() bool { return c.leader() >= 0 })
			// If raft's timer fires just before the election, ending that candidacy uses an extra
			// term. A second election would use two more.
			if got := c.term(); got > term+2 {
				c.t.Errorf("term after the slow candidate's election = %d, want at most %d", got, term+2)
			}
		})
	}
}

// The two top-ranked voters cannot reach each other, so each one ranks first within its own
// majority. They may split the vote once, but only the higher-ranked one should try again.
func TestPartitionedCandidatesDoNotKeepSplittingVote(t *testing.T) {
	t.Parallel()
	for seed, fsync := range []time.Duration{0, 5 * ms, 300 * ms, 900 * ms} {
		for _, roundTrip := range []time.Duration{lan.roundTrip, 200 * ms} {
			opts := options{nodes: 5, seed: uint64(seed), net: conditions{roundTrip: roundTrip}}
			run(t, fmt.Sprintf("fsync=%v,rtt=%v", fsync, roundTrip), opts, func(c *cluster) {
				time.Sleep(20 * roundTrip) // wait for the spare connections to open
				rivals := c.rankedFollowers()[:2]
				c.partition(rivals[0], rivals[1])
				c.setDiskLatency(fsync, c.followers()...)

				c.kill(c.leader())
				c.t.Log(c.mustWrite(heartbeatTimeout+16*(fsync+roundTrip), "after the kill"))
			})
		}
	}
}

// A node logs once when it loses its majority, including the causes, and again when it recovers.
// raft's repetitive messages in between are demoted to debug level.
func TestLossOfMajorityIsLoggedOnce(t *testing.T) {
	t.Parallel()
	const outageMsg = "no known leader with a majority; this node cannot accept writes"
	const recoveredMsg = "found a leader with a majority again"
	for survivor := range 2 { // n1 is the leader and n2 is a follower
		run(t, nodeName(survivor), options{}, func(c *cluster) {
			c.makeLeader(0)
			down := without(c.initialMembers(), survivor)
			c.kill(down...)
			before := len(c.logs.String())
			time.Sleep(maxRaftTimeout + 5*4*heartbeatTimeout) // five times raft's maximum election timeout

			outages := c.logged(outageMsg)
			if len(outages) != 1 {
				c.t.Fatalf("the outage was logged %d times, want once", len(outages))
			}
			causes, _ := outages[0]["unreachable"].(map[string]any)
			if causes[nodeName(down[0])] == nil || causes[nodeName(down[1])] == nil {
				c.t.Errorf("logged causes of the outage = %v, want one for each node that is down", causes)
			}

			text := c.logs.String()[before:]
			if lines := strings.Count(text, "\n") - strings.Count(text, "\tDEBUG\t"); lines > 15 {
				c.t.Errorf("the outage produced %d log lines, want at most 15", lines)
			}

			c.start(down[0])
			c.await(heartbeatTimeout, "the end of the outage to be logged", func() bool { return len(c.logged(recoveredMsg)) > 0 })
		})
	}
}
