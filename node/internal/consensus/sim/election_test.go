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

// patientCandidates makes a wait for an election timeout fail the scenario.
func patientCandidates(cfg *engine.Config) { cfg.ElectionTimeout = time.Minute }

// awaitCandidate waits until the raft of a node asks for votes.
func (c *cluster) awaitCandidate(limit time.Duration, host int) {
	c.t.Helper()
	c.await(limit, name(host)+" to ask for votes", func() bool { return c.node(host).Group.Report().Role == healthcheck.RoleCandidate })
}

// Any two of three voters elect a leader as soon as both run, whatever each of them knew about the
// last leader.
func TestMajorityElectsAtOnce(t *testing.T) {
	t.Parallel()
	for title, interrupt := range map[string]func(c *cluster, leader, away int){
		"the leader restarts": func(c *cluster, leader, _ int) {
			c.kill(leader)
			c.start(leader)
		},
		"a follower with a shorter log returns": func(c *cluster, leader, away int) {
			c.put(leader, "a", nil)
			c.kill(leader)
			c.start(away)
		},
		"both start again": func(c *cluster, _, _ int) {
			both := c.running()
			c.kill(both...)
			c.start(both...)
		},
		"the cluster is new": func(c *cluster, _, _ int) { // only the bootstrapping node has log entries
			c.kill(c.initialMembers()...)
			for _, i := range c.initialMembers() {
				c.empty(i)
			}
			c.start(c.initialMembers()...)
		},
	} {
		run(t, title, setup{}, func(c *cluster) {
			away := c.followers()[0]
			c.kill(away)
			interrupt(c, c.leader(), away)
			c.mustWrite(afterReturn, "with a majority")
		})
	}
}

// A candidate without a majority wins as soon as a voter returns.
func TestCandidateWinsWhenAVoterReturns(t *testing.T) {
	t.Parallel()
	simulate(t, setup{tune: patientCandidates}, func(c *cluster) {
		leader := c.leader()
		away := c.followers()[0]
		survivor := c.followers()[1]
		c.kill(away)
		c.put(leader, "a", nil) // so that only the survivor can win
		c.kill(leader)
		c.awaitCandidate(pastRaftTimers, survivor)
		c.start(away)
		c.mustWrite(afterReturn, "after the return")
		if now := c.leader(); now != survivor {
			c.t.Errorf("%s leads, want %s, which has the longer log", name(now), name(survivor))
		}
	})
}

// The voters wait for a candidate, which crashes before it asks for their votes.
func TestCrashedCandidateIsNotAwaited(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 5, tune: patientCandidates}, func(c *cluster) {
		candidate := c.rankedFollowers()[0]
		c.hosts[candidate].isHung.Store(true)
		c.kill(c.leader())
		c.awaitCandidate(afterCrash, candidate)
		time.Sleep(200 * ms) // until its next polls have told the others
		c.kill(candidate)
		c.mustWrite(afterReturn, "after the candidate's crash")
	})
}

// A voter that is stopping calls no election, so the other one must not leave the election to it.
func TestStoppingVoterDoesNotDelayTheElection(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		stopping := c.rankedFollowers()[0]
		c.writeInBackground(stopping) // the stop waits for the outcome of this write
		synctest.Wait()
		go c.node(stopping).Group.Drain()
		synctest.Wait()
		c.killLeader()
	})
}

// A node that has led keeps connections in raft's pool. They are broken once a peer has restarted, but
// the node must still get the peer's vote.
func TestVoteOverAnEndedConnection(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		former := c.rankedFollowers()[0]
		restarted := c.rankedFollowers()[1]
		c.makeLeader(former)
		time.Sleep(heartbeatTimeout) // heartbeats fill the pool
		c.makeLeader(leader)
		c.kill(restarted)
		c.start(restarted)
		c.settle(afterReturn)
		time.Sleep(heartbeatTimeout) // for the liveness connection
		term := c.term()
		c.killLeader()
		c.checkLeader(former, term+1)
	})
}

// Nodes that start, and followers whose leader is silent, agree on one election before raft's own
// timeouts. One line of the log gives the reason.
func TestSilentLeaderIsReplacedByAgreement(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		const atStart = "no contact with a leader since this node started"
		before := c.logged("election called")
		if len(before) == 0 || before[0]["cause"] != atStart {
			c.t.Errorf("the elections at the start are %v, want the cause %q", before, atStart)
		}
		leader := c.leader()
		term := c.term()
		c.separate(leader, c.followers()...)
		c.mustWrite(heartbeatTimeout+afterReturn, "after the cut")
		if now := c.term(); now != term+1 {
			c.t.Errorf("term = %d, want %d", now, term+1)
		}
		called := c.logged("election called")[len(before):]
		if len(called) != 1 {
			c.t.Fatalf("%d elections were called, want 1: %v", len(called), called)
		}
		for field, want := range map[string]any{
			"cause":  "no contact with a leader within the leader timeout (250ms)",
			"node":   name(c.leader()),
			"leader": name(leader),
			"term":   float64(term),
			"agreed": 2.0,
			"late":   "0s",
		} {
			if got := called[0][field]; got != want {
				c.t.Errorf("the log has %s = %v, want %v", field, got, want)
			}
		}
		if silence, _ := time.ParseDuration(fmt.Sprint(called[0]["silence"])); silence < leaderTimeout {
			c.t.Errorf("the log has a silence of %v, want at least %v", silence, leaderTimeout)
		}
	})
}

// A follower that was down for long hears from its leader as soon as it is back. raft alone would
// pause for a second between its heartbeats, and for longer between its appends.
func TestLeaderReachesAFollowerThatReturns(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		follower := c.followers()[0]
		for range 4 {
			c.kill(follower)
			time.Sleep(c.between(5*time.Second, 6*time.Second))
			c.start(follower)
			c.awaitReady(200*ms, follower) // a heartbeat is repeated every 50 ms
		}
	})
}

// A candidate has written its term, and is cut off before it asks for votes. The old leader goes on. When
// the candidate returns, the leader must learn of that term, which raft ignores in the response to a
// heartbeat.
func TestMemberReturnsInALaterTerm(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		candidate := c.rankedFollowers()[0]
		c.slowDisks(2*afterCrash, candidate)
		c.feignCrash(leader)
		c.awaitCandidate(afterCrash, candidate)
		c.heal()
		c.feignCrash(candidate)
		c.await(heartbeatTimeout, "the later term", func() bool { return c.term() > term })
		c.kill(candidate)
		c.slowDisks(0, candidate)
		c.heal()
		time.Sleep(heartbeatTimeout) // until an append to the candidate has failed
		c.checkLeader(leader, term)

		c.start(candidate)
		c.settle(heartbeatTimeout)
	})
}

// The poll of a voter takes so long that raft's own timeout makes it a candidate meanwhile, and makes it
// forget the leader that it suspects. The voter still calls its election at the end of that poll.
func TestSlowCampaignIsFinished(t *testing.T) {
	t.Parallel()
	const leader, candidate, voter = 0, 1, 2
	const roundTrip = 600 * ms
	tune := func(cfg *engine.Config) {
		patientCandidates(cfg)
		cfg.RPCTimeout = 2 * time.Second
		cfg.HeartbeatTimeout = roundTrip / 10 // raft's timeout then passes during the first poll
		if cfg.ID == name(voter) {
			cfg.HeartbeatTimeout = 2 * time.Second // so that its raft stays a follower
		}
	}
	simulate(t, setup{tune: tune}, func(c *cluster) {
		c.makeLeader(leader)
		time.Sleep(heartbeatTimeout) // for the liveness connections
		term := c.term()
		c.cut(leader, voter)
		c.put(leader, "a", nil) // so that the candidate ranks first
		c.kill(leader)
		c.reset(leader)
		c.heal()
		synctest.Wait() // the dials that prove the crash are still fast
		c.set(conditions{roundTrip: roundTrip})
		c.awaitCandidate(roundTrip, candidate)
		// One term ends raft's candidacy, and the next one is that of the election.
		c.await(roundTrip+roundTrip/2, "the election after the poll", func() bool { return c.term() == term+2 })
		c.set(lan)
		c.mustWrite(2*roundTrip+afterReturn, "after the election")
	})
}

// A candidate does not wait for the stall timeout of its request for a vote that cannot come.
func TestCandidateGivesUpAVoteThatCannotCome(t *testing.T) {
	t.Parallel()
	// A poll that fails, or that stalls on a forgotten connection, counts after the RPC timeout. Then the
	// next poll may have to open a connection, and the election follows.
	limit := func(c *cluster, candidate int) time.Duration {
		return 2*c.node(candidate).Config().RPCTimeout + heartbeatTimeout + afterReturn
	}
	run(t, "the voter's disk hangs", setup{}, func(c *cluster) {
		leader := c.leader()
		candidate := c.rankedFollowers()[0]
		c.hosts[c.rankedFollowers()[1]].isHung.Store(true)
		c.kill(leader)
		c.awaitCandidate(afterCrash, candidate)
		c.start(leader)
		c.mustWrite(limit(c, candidate), "after the old leader's return")
	})
	run(t, "the request is lost", setup{slow: conditions{roundTrip: 10 * ms}}, func(c *cluster) {
		term := c.term()
		followers := c.rankedFollowers()
		candidate := followers[0]
		c.kill(c.leader())
		c.within(afterReturn, "the election", func() bool { return c.term() > term })
		synctest.Wait() // the request is on its way
		c.forgetBusy(candidate, followers[1])
		c.mustWrite(limit(c, candidate), "after the loss of the request")
		if now := c.term(); now == term+1 {
			c.t.Error("the first request has arrived")
		}
	})
}

// A busy machine stops the candidate right after it has asked for the votes, and before its next poll. The
// others are a majority without a leader, but do not discard their votes.
func TestVotersAwaitTheirCandidate(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 5, slow: conditions{roundTrip: 10 * ms}}, func(c *cluster) {
		term := c.term()
		candidate := c.rankedFollowers()[0]
		c.kill(c.leader())
		c.within(afterReturn, "the election", func() bool { return c.term() > term })
		synctest.Wait() // the requests are on their way
		c.pause(candidate, 600*ms)
		c.mustWrite(600*ms+afterReturn, "after the candidate's pause")
		c.checkLeader(candidate, term+1)
	})
}

// A voter was cut off just as it called an election, and so has voted for itself in the next term. The leader
// goes on, and falls silent before it has learned of that term. The other follower then loses its first
// election, and must not wait for the vote of the silent leader.
func TestLostVoteCostsNoTimeout(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: lan}, func(c *cluster) {
		leader := c.leader()
		followers := c.rankedFollowers()
		spent := followers[0]
		c.slowDisks(5*ms, spent)
		c.separate(leader, followers...)
		c.within(time.Second, "the call", func() bool { return c.node(spent).Group.Report().Role == "candidate" })
		c.heal()
		c.separate(spent, leader, followers[1])
		time.Sleep(3300 * ms)
		c.put(leader, "a", nil)
		c.heal()
		c.separate(leader, followers...)
		c.t.Log(c.mustWrite(heartbeatTimeout+afterReturn, "after the leader was cut off"))
	})
}

// A voter must end an old candidacy before it calls its election, and that takes a write to its slow disk.
// raft's timeouts pass at the other voters meanwhile, but they begin no election of their own, behind
// whose writes this one would wait.
func TestSlowEndOfACandidacyIsNotDisturbed(t *testing.T) {
	t.Parallel()
	const candidate = 4
	const fsync = 4 * time.Second // raft's first timeout after a start is at most this long
	tune := func(cfg *engine.Config) {
		toleratesHungDisks(cfg)
		if cfg.ID == name(candidate) {
			patientCandidates(cfg) // so that its first candidacy lasts
		}
	}
	simulate(t, setup{nodes: 5, tune: tune}, func(c *cluster) {
		term := c.term()
		c.kill(0, 1, 2, 3)
		c.awaitCandidate(pastRaftTimers, candidate)
		c.slowDisks(fsync, candidate)
		c.start(1, 2, 3)
		c.slowDisks(fsync, 1, 2, 3)
		// The candidate writes two terms, and then the voters write the term and their votes.
		c.await(4*fsync+afterReturn, "the candidate to lead", func() bool { return c.leader() == candidate })
		if now := c.term(); now != term+2 {
			c.t.Errorf("term = %d, want %d", now, term+2)
		}
	})
}

// Only the voter that ranks last reaches a majority, so it passes the others over. Its writes of the
// term and the vote take longer than raft's election timer.
func TestLastVoterWinsOnASlowDisk(t *testing.T) {
	t.Parallel()
	for range 2 { // raft's timers are random
		run(t, "star", setup{nodes: 4}, func(c *cluster) {
			const fsync = 2 * time.Second
			spokes := c.rankedFollowers()[:2]
			c.slowDisks(fsync, c.rankedFollowers()[2])
			c.put(c.leader(), "a", nil) // shows the hub that its disk is slow
			time.Sleep(fsync)
			c.settle(heartbeatTimeout)
			term := c.term()
			for _, i := range spokes {
				c.separate(i, spokes...)
			}
			c.kill(c.leader())
			c.await(slowLimit, "the next leader", func() bool { return c.leader() >= 0 })
			// raft's timeout may pass just before the election, and the end of that candidacy takes a term.
			// A second election would take two more.
			if now := c.term(); now > term+2 {
				c.t.Errorf("term = %d, want at most %d", now, term+2)
			}
		})
	}
}

// The two voters that rank first cannot reach each other, so each finds a majority in which it is the first.
// Their votes may be split once, and then only the better one calls another election.
func TestRivalsThatCannotReachEachOther(t *testing.T) {
	t.Parallel()
	for seed, fsync := range []time.Duration{0, 5 * ms, 300 * ms, 900 * ms} {
		for _, roundTrip := range []time.Duration{lan.roundTrip, 200 * ms} {
			run(t, fmt.Sprintf("fsync=%v,rtt=%v", fsync, roundTrip), setup{nodes: 5, seed: uint64(seed), slow: conditions{roundTrip: roundTrip}}, func(c *cluster) {
				time.Sleep(20 * roundTrip) // for the spare connections
				rivals := c.rankedFollowers()[:2]
				c.separate(rivals[0], rivals[1])
				c.slowDisks(fsync, c.followers()...)
				c.kill(c.leader())
				c.t.Log(c.mustWrite(heartbeatTimeout+16*(fsync+roundTrip), "after the kill"))
			})
		}
	}
}

// A node without a majority logs when that begins, with the causes, and when it ends. raft's repeated
// messages in between have the level debug.
func TestLogOfANodeWithoutAMajority(t *testing.T) {
	t.Parallel()
	const began = "no known leader with a majority; this node cannot accept writes"
	const ended = "found a leader with a majority again"
	for survivor := range 2 { // n1 leads, and n2 follows
		run(t, name(survivor), setup{}, func(c *cluster) {
			c.makeLeader(0)
			down := without(c.initialMembers(), survivor)
			c.kill(down...)
			before := len(c.logs.String())
			time.Sleep(pastRaftTimers + 5*4*heartbeatTimeout) // five of raft's longest election timeouts
			outages := c.logged(began)
			if len(outages) != 1 {
				c.t.Fatalf("the outage was logged %d times, want once", len(outages))
			}
			causes, _ := outages[0]["unreachable"].(map[string]any)
			if causes[name(down[0])] == nil || causes[name(down[1])] == nil {
				c.t.Errorf("the log gives the causes %v, want one for each node that is down", causes)
			}
			text := c.logs.String()[before:]
			if lines := strings.Count(text, "\n") - strings.Count(text, "\tDEBUG\t"); lines > 15 {
				c.t.Errorf("the log has %d lines about one outage, want at most 15", lines)
			}
			c.start(down[0])
			c.await(heartbeatTimeout, "the end of the outage in the log", func() bool { return len(c.logged(ended)) > 0 })
		})
	}
}
