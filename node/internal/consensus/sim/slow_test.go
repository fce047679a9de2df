package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
)

// A majority that is running and connected must keep accepting writes, no matter how slow it is.
// Each test in this file varies one kind of slowness and keeps it in effect until the end.

// checkStable checks that writes keep succeeding without any further elections.
func (c *cluster) keepsWriting() {
	c.t.Helper()
	c.mustWrite(slowLimit, "under sustained slow conditions")

	term := c.term()
	for range 3 {
		time.Sleep(2 * time.Second)
		c.mustWrite(slowLimit, "under sustained slow conditions")
	}
	if now := c.term(); now != term {
		c.t.Errorf("the term rose from %d to %d even though no new fault was injected", term, now)
	}
}

func (c *cluster) restartAll(slow conditions) {
	c.kill(c.initialMembers()...)
	c.set(slow)
	c.start(c.initialMembers()...)
}

func TestSlowDisksElect(t *testing.T) {
	t.Parallel()
	for i, s := range []struct {
		nodes        int
		fsync, limit time.Duration
	}{
		{3, 300 * ms, 4 * time.Second},
		{3, 600 * ms, 7 * time.Second},
		{3, 1200 * ms, 20 * time.Second},
		{3, 2000 * ms, slowLimit},
		{5, 600 * ms, 7 * time.Second},
		{5, 1200 * ms, 20 * time.Second},
		{5, 2000 * ms, slowLimit},
	} {
		run(t, fmt.Sprintf("nodes=%d,fsync=%v", s.nodes, s.fsync), setup{nodes: s.nodes, seed: uint64(i)}, func(c *cluster) {
			c.slowDisks(s.fsync, c.initialMembers()...)
			c.kill(c.leader())
			c.t.Log(c.mustWrite(s.limit, "after the kill"))
			c.keepsWriting()
		})
	}
}

// The one slow disk belongs either to the candidate or to a voter whose vote it needs.
func TestOneSlowDiskElects(t *testing.T) {
	t.Parallel()
	for slow := range 2 {
		run(t, fmt.Sprint("follower=", slow), setup{}, func(c *cluster) {
			c.slowDisks(2*time.Second, c.followers()[slow])
			c.kill(c.leader())
			c.t.Log(c.mustWrite(20*time.Second, "after the kill"))
			c.keepsWriting()
		})
	}
}

// An election must not be interrupted by another, even if it takes longer than every timeout. The
// slow nodes (the candidate, its voters or both) have been slow for a while, so none of them steps
// aside.
func TestSlowElectionTakesOneTerm(t *testing.T) {
	t.Parallel()
	for _, slow := range []int{2, 3, 4} {
		for _, roundTrip := range []time.Duration{0, 300 * ms} {
			run(t, fmt.Sprintf("slow disks=%d,rtt=%v", slow, roundTrip), setup{nodes: 5, seed: uint64(slow)}, func(c *cluster) {
				c.slowDisks(3*time.Second, c.followers()[:slow]...)
				c.set(conditions{roundTrip: roundTrip})
				c.mustWrite(slowLimit, "on slow disks")
				time.Sleep(12 * time.Second) // let all logs catch up

				term := c.term()
				c.killHost(c.leader()) // raft's timers will fire one second into the election
				c.await(slowLimit, "the next leader", func() bool { return c.leader() >= 0 })
				if now := c.term(); now != term+1 {
					c.t.Errorf("term = %d, want %d", now, term+1)
				}
			})
		}
	}
}

// Two surviving voters out of five keep polling each other for support. Slow responses must not
// increase the request rate.
func TestSlowVoterGetsFewRequests(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 5}, func(c *cluster) {
		c.set(conditions{roundTrip: 600 * ms})
		c.kill(append(c.followers()[:2], c.leader())...)
		time.Sleep(10 * time.Second)

		c.traffic()
		time.Sleep(10 * time.Second)
		dials, bytes := c.traffic()
		c.t.Log(dials, bytes)
		if bytes > 20_000 {
			c.t.Errorf("the voters sent %d bytes in 10 s, want at most 20000", bytes)
		}
	})
}

// If all disks become slow, the leader may step aside once, but leadership should be stable after
// that.
func TestSlowDisksKeepALeader(t *testing.T) {
	t.Parallel()
	for _, fsync := range []time.Duration{900 * ms, 1500 * ms, 2 * time.Second} {
		run(t, fmt.Sprint("fsync=", fsync), setup{}, func(c *cluster) {
			c.slowDisks(fsync, c.initialMembers()...)
			c.mustWrite(slowLimit, "on slow disks")
			time.Sleep(10 * time.Second)
			c.keepsWriting()
		})
	}
}

// All disks are equally slow, but the followers store in one write what took the leader two. The
// leader must not conclude that they are faster and step aside.
func TestEqualDisksAreNotFaster(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		c.kill(c.initialMembers()...)
		for _, i := range c.initialMembers() {
			c.empty(i)
		}

		c.slowDisks(2*time.Second, c.initialMembers()...)
		c.start(c.initialMembers()...)
		c.await(slowLimit, "a leader", func() bool { return c.leader() >= 0 })

		term := c.term()
		c.keepsWriting()
		if now := c.term(); now != term {
			c.t.Errorf("the term rose from %d to %d, want no election", term, now)
		}
	})
}

// Under constant load, every write has to queue behind others. None should wait long enough to time
// out with an unknown outcome.
func TestSlowDisksUnderLoad(t *testing.T) {
	t.Parallel()
	for _, roundTrip := range []time.Duration{0, 300 * ms, 600 * ms} {
		run(t, fmt.Sprint("rtt=", roundTrip), setup{nodes: 5}, func(c *cluster) {
			c.slowDisks(2*time.Second, c.initialMembers()...)
			c.set(conditions{roundTrip: roundTrip})
			for range 2 {
				c.mustWrite(slowLimit, "on slow disks")
			}

			var clients sync.WaitGroup
			var longest atomic.Int64
			for i := range 100 {
				clients.Go(func() {
					began := time.Now()
					if _, err := c.node(i%3).Do(context.Background(), engine.Write{Key: []byte("k")}); err != nil {
						c.t.Errorf("write %d at %s: %v", i, name(i%3), err)
					}
					longest.Store(max(longest.Load(), int64(time.Since(began))))
				})
				time.Sleep(200 * ms)
			}
			clients.Wait()
			c.t.Log("slowest write:", time.Duration(longest.Load()))
		})
	}
}

func TestSlowDisksAtTheFirstStart(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{3, 5} {
		run(t, fmt.Sprint("nodes=", nodes), setup{nodes: nodes}, func(c *cluster) {
			c.kill(c.initialMembers()...)
			for _, i := range c.initialMembers() {
				c.empty(i)
			}

			c.slowDisks(2*time.Second, c.initialMembers()...)
			c.start(c.initialMembers()...)
			c.await(15*time.Second, "raft to run on all nodes", func() bool { // takes six consecutive fsyncs
				return !slices.ContainsFunc(c.initialMembers(), func(i int) bool {
					return c.node(i).Group.Report().Role == healthcheck.RoleStarting
				})
			})
			c.t.Log(c.mustWrite(slowLimit, "after the first start on slow disks"))
		})
	}
}

// Peers must not flood a node with handshakes while it is loading its log.
func TestSlowStartCausesFewHandshakes(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		follower := c.followers()[0]
		c.kill(follower)
		c.slowDisks(5*time.Second, follower)

		c.traffic()
		c.start(follower)
		if dials, _ := c.traffic(); dials > 30 {
			c.t.Errorf("the nodes opened %d connections during the start, want at most 30", dials)
		}
	})
}

// An earlier slow period must not delay replacing a leader whose disk hangs, even if there has been
// no fast write since to show that the period is over.
func TestHungDiskAfterSlowPeriod(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		c.slowDisks(2*time.Second, c.initialMembers()...)
		for range 3 {
			c.mustWrite(slowLimit, "on slow disks")
		}
		c.slowDisks(0, c.initialMembers()...)
		time.Sleep(10 * time.Second)

		c.hosts[c.leader()].isHung.Store(true)
		c.mustWrite(2500*ms, "after the leader's disk hung")
	})
}

// If only the leader's disk gradually slows down, a faster node should take over.
func TestLeaderWithTheOnlySlowDiskGivesWay(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		for _, fsync := range []time.Duration{900 * ms, 1600 * ms, 3 * time.Second, 3 * time.Second} {
			c.slowDisks(fsync, leader)
			c.mustWrite(slowLimit, "with one slow disk")
		}
		c.mustWrite(100*ms, "although a majority has fast disks")
	})
}

// Each of the leader's disk writes completes before the followers notice that it has gone silent.
// It should step aside anyway, or it would reject queued writes during every stall and starve some
// clients. At around 2s, a write completes just as the election starts, and the slow node must not
// win it.
func TestLeaderGivesWayAlthoughItsWritesEnd(t *testing.T) {
	t.Parallel()
	for _, s := range []struct{ leader, followers time.Duration }{
		{1200 * ms, 0},
		{1600 * ms, 0},
		{1900 * ms, 300 * ms},
		{2000 * ms, 300 * ms},
		{2100 * ms, 300 * ms},
	} {
		run(t, fmt.Sprintf("leader=%v,followers=%v", s.leader, s.followers), setup{}, func(c *cluster) {
			old := c.leader()
			c.slowDisks(s.leader, old)
			c.slowDisks(s.followers, c.followers()...)

			for range 3 {
				c.mustWrite(8*time.Second, "with one slow disk")
			}

			c.keepsWriting()
			if c.leader() == old {
				c.t.Errorf("%s is still the leader even though a majority has faster disks", name(old))
			}
		})
	}
}

// The follower that would rank first by id has a slow disk. Electing it would take seconds, only
// for it to step aside again. With five voters, two such nodes could pass leadership back and forth
// for as long as their disks stay slow.
func TestFollowerWithASlowDiskComesLast(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 5}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		followers := c.rankedFollowers()
		c.slowDisks(1900*ms, followers[0])
		c.put(leader, "a", nil)
		time.Sleep(5 * time.Second) // let all logs catch up

		c.kill(leader)
		c.mustWrite(afterCrash, "after the leader's crash")
		c.checkLeader(followers[1], term+1)
	})
}

// An occasional slow write isn't worth an election, and neither are writes that stay under the disk
// timeout.
func TestLeaderStaysAfterRareOrShortDelays(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()

		for range 3 {
			c.slowDisks(1200*ms, leader)
			c.put(leader, "k", nil)
			c.slowDisks(0, leader)
			time.Sleep(15 * time.Second)
		}

		c.slowDisks(900*ms, leader)
		for _, result := range c.writeMany(leader) {
			c.check(c.resultWithin(slowLimit, "a write", result))
		}

		c.keepsWriting()
		if now := c.term(); now != term {
			c.t.Errorf("the term rose from %d to %d, want no election", term, now)
		}
	})
}

// makeLeaderStepAside slows down the leader's disk until it goes silent, and returns its host.
func (c *cluster) makeLeaderGiveWay() int {
	c.t.Helper()
	old := c.leader()
	c.slowDisks(1200*ms, old)
	for range 2 {
		c.put(old, "k", nil)
	}
	if err := c.node(old).Group.Check(consensus.Leading); !errors.Is(err, consensus.ErrDiskStuck) {
		c.t.Fatalf("after two slow writes, Check(Leading) = %v, want ErrDiskStuck", err)
	}
	return old
}

// The leader steps down before the followers finish their election, as can happen on a high-latency
// network. If it took part, it could repeatedly win and step aside. The seeds vary the members'
// ranking.
func TestLeaderThatGaveWayIsNotElectedAgain(t *testing.T) {
	t.Parallel()
	for seed := range uint64(4) {
		run(t, fmt.Sprint("seed=", seed), setup{seed: seed}, func(c *cluster) {
			followers := c.followers()
			old := c.makeLeaderGiveWay()

			c.separate(followers[0], followers[1])
			c.await(slowLimit, "the leader to step down", func() bool { return c.leader() < 0 })
			time.Sleep(time.Second)
			c.heal()

			c.await(slowLimit, "the next leader", func() bool { return c.leader() >= 0 })
			if c.leader() == old {
				c.t.Errorf("%s was re-elected after stepping aside", name(old))
			}
		})
	}
}

// The leader steps aside, but the faster nodes die before electing a replacement. When one returns,
// the slow node has to participate again to form a majority.
func TestLeaderThatGaveWayTakesPartAgain(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		followers := c.followers()
		c.makeLeaderGiveWay()
		c.kill(followers...)
		time.Sleep(pastRaftTimers)
		c.start(followers[0])
		c.keepsWriting()
	})
}

func TestSlowNetwork(t *testing.T) {
	t.Parallel()
	for i, s := range []struct {
		nodes            int
		roundTrip, limit time.Duration
	}{
		{3, 200 * ms, 10 * time.Second},
		{3, 400 * ms, 10 * time.Second},
		{3, 600 * ms, slowLimit},
		{5, 600 * ms, slowLimit},
	} {
		slow := conditions{roundTrip: s.roundTrip}
		title := fmt.Sprintf("nodes=%d,rtt=%v", s.nodes, s.roundTrip)
		run(t, title+"/all restart", setup{nodes: s.nodes, seed: uint64(i), tls: true}, func(c *cluster) {
			c.restartAll(slow)
			c.t.Log(c.mustWrite(s.limit, "after the restart"))
			c.keepsWriting()
		})

		run(t, title+"/first start and kill", setup{nodes: s.nodes, seed: uint64(i), tls: true, slow: slow}, func(c *cluster) {
			time.Sleep(20 * time.Second) // wait for the liveness and spare connections to open
			for _, i := range c.followers() {
				if c.gauge(i, "dengine_node_liveness_connected") != 1 {
					c.t.Errorf("%s has no liveness connection to its leader", name(i))
				}
			}

			c.kill(c.leader())
			c.t.Log(c.mustWrite(14*s.roundTrip, "after the kill"))
			c.keepsWriting()
		})
	}
}

// Adding and replacing nodes should both work with a 600 ms round-trip time.
func TestMembersChangeOnASlowNetwork(t *testing.T) {
	t.Parallel()
	simulate(t, setup{tls: true}, func(c *cluster) {
		c.set(conditions{roundTrip: 600 * ms})
		c.start(c.newcomer())
		c.awaitReady(time.Minute, c.newcomer())

		emptied := c.followers()[0]
		c.kill(emptied)
		c.empty(emptied)
		c.start(emptied)
		c.awaitReady(time.Minute, emptied)
	})
}

// The nodes share a CPU that is fast enough as long as there is a leader. They should be able to
// recover from a four-second network outage or a full restart.
func TestSlowProcessor(t *testing.T) {
	t.Parallel()
	for _, s := range []struct {
		nodes int
		work  time.Duration
	}{{3, 8 * ms}, {5, 3 * ms}} {
		slow := conditions{work: s.work}
		name := fmt.Sprintf("nodes=%d,cpu=%v", s.nodes, s.work)
		run(t, name+"/partition", setup{nodes: s.nodes, tls: true}, func(c *cluster) {
			c.set(slow)
			time.Sleep(5 * time.Second)

			for _, i := range c.initialMembers() {
				c.separate(i, c.initialMembers()...)
			}
			time.Sleep(4 * time.Second)

			c.heal()
			c.traffic()
			took := c.mustWrite(25*time.Second, "after the partition")
			dials, _ := c.traffic()
			c.t.Log(took, dials)

			// Each node can keep 8 spare connections per peer, plus 3 for raft.
			if limit := 11 * s.nodes * (s.nodes - 1); dials > limit {
				c.t.Errorf("the nodes opened %d connections, want at most %d", dials, limit)
			}
		})

		run(t, name+"/all restart", setup{nodes: s.nodes, tls: true}, func(c *cluster) {
			c.restartAll(slow)
			c.t.Log(c.mustWrite(slowLimit, "after the restart"))
		})
	}
}

// fallBehind kills a follower, writes the given number of bytes as 100 kB values, and returns the
// follower's host.
func (c *cluster) fallBehind(bytes int) int {
	leader := c.leader()
	behind := c.followers()[0]
	c.kill(behind)
	time.Sleep(2 * time.Second) // wait for the leader to stop retaining entries for it
	for i := range bytes / 100_000 {
		c.put(leader, fmt.Sprint("big", i), make([]byte, 100_000))
	}
	return behind
}

// One follower fails, so writes depend on the other catching up over a low-bandwidth link. No data
// should be sent twice.
func TestThinLink(t *testing.T) {
	t.Parallel()
	const missing = 5_000_000
	// Use bolt, because raft-wal can still read deleted entries from its last segment and wouldn't
	// need a snapshot.
	bolt := uint64(slices.Index(consensus.LogStores(), "bolt"))
	for _, mbit := range []float64{1, 8} {
		for kind, tune := range map[string]func(*engine.Config){"log": nil, "snapshot": snapshotsOften} {
			run(t, fmt.Sprintf("mbit=%v/%s", mbit, kind), setup{tune: tune, seed: bolt}, func(c *cluster) {
				other := c.followers()[1]
				behind := c.fallBehind(missing)
				time.Sleep(3 * time.Second)

				c.set(conditions{roundTrip: 10 * ms, mbit: mbit})
				c.traffic()
				c.start(behind)
				time.Sleep(time.Second)
				c.kill(other)

				needed := time.Duration(8*missing/mbit) * time.Microsecond
				took := c.mustWrite(needed*11/10+3*time.Second, "over the slow link")
				_, sent := c.traffic()
				c.t.Log(took, sent)

				installed := strings.Contains(c.logs.String(), "Installed remote snapshot")
				if want := kind == "snapshot"; installed != want {
					c.t.Errorf("snapshot installed = %v, want %v", installed, want)
				}
				if sent > missing*12/10 {
					c.t.Errorf("sent %d bytes to replicate %d, want at most 20%% overhead", sent, missing)
				}
			})
		}
	}
}

// The forwarded value takes four seconds to cross the follower's link.
func TestThinLinkForwardsALargeValue(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 2}, func(c *cluster) {
		c.set(conditions{mbit: 1})
		c.put(c.followers()[0], "big", make([]byte, 500_000))
	})
}

func TestEverythingIsSlow(t *testing.T) {
	t.Parallel()
	slow := conditions{roundTrip: 600 * ms, mbit: 1, work: ms}
	for _, nodes := range []int{3, 5} {
		run(t, fmt.Sprint("nodes=", nodes), setup{nodes: nodes, tls: true}, func(c *cluster) {
			c.set(slow)
			c.slowDisks(2*time.Second, c.initialMembers()...)
			c.kill(c.leader())
			c.t.Log(c.mustWrite(slowLimit, "after the kill"))
			c.mustWrite(slowLimit, "under sustained slow conditions")
		})
	}
}
