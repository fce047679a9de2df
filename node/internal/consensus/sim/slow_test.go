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

// A majority that runs and can communicate takes writes, however slow it is. The scenarios sweep one
// kind of slowness each, which lasts until their end.

// keepsWriting checks that writes go on, and that the cluster settles on one leader.
func (c *cluster) keepsWriting() {
	c.t.Helper()
	c.mustWrite(slowLimit, "while it stays slow")
	term := c.term()
	for range 3 {
		time.Sleep(2 * time.Second)
		c.mustWrite(slowLimit, "while it stays slow")
	}
	if now := c.term(); now != term {
		c.t.Errorf("the term rose from %d to %d without a further fault", term, now)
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

// The candidate needs the vote of the only slow disk, or the only slow disk is the candidate's.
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

// An election that takes longer than all timeouts is not disturbed by another one. The candidate, its
// voters or all of them have been slow for a while, so none of them gives way.
func TestSlowElectionTakesOneTerm(t *testing.T) {
	t.Parallel()
	for _, slow := range []int{2, 3, 4} {
		for _, roundTrip := range []time.Duration{0, 300 * ms} {
			run(t, fmt.Sprintf("slow disks=%d,rtt=%v", slow, roundTrip), setup{nodes: 5, seed: uint64(slow)}, func(c *cluster) {
				c.slowDisks(3*time.Second, c.followers()[:slow]...)
				c.set(conditions{roundTrip: roundTrip})
				c.mustWrite(slowLimit, "on slow disks")
				time.Sleep(12 * time.Second) // until all logs are equal
				term := c.term()
				c.killHost(c.leader()) // raft's timers then end a second after the election began
				c.await(slowLimit, "the next leader", func() bool { return c.leader() >= 0 })
				if now := c.term(); now != term+1 {
					c.t.Errorf("term = %d, want %d", now, term+1)
				}
			})
		}
	}
}

// Two of five voters ask each other for support again and again. A slow response does not make them
// ask more often.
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

// All disks become slow while the leader runs. It may give way once, but then a leader stays.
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

// All disks are equally slow, but the followers catch up in one write, for which the leader needs two.
// Another leader would not help.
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
			c.t.Errorf("the term rose from %d to %d", term, now)
		}
	})
}

// Many clients write all the time, so that each write waits behind others. None waits so long that
// its outcome is unknown.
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
			c.t.Log("the longest write:", time.Duration(longest.Load()))
		})
	}
}

// A new cluster is bootstrapped on slow disks.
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
			c.await(15*time.Second, "raft to run on all nodes", func() bool { // after six fsyncs in a row
				return !slices.ContainsFunc(c.initialMembers(), func(i int) bool { return c.node(i).Group.Report().Role == healthcheck.RoleStarting })
			})
			c.t.Log(c.mustWrite(slowLimit, "after the first start on slow disks"))
		})
	}
}

// A node that loads its log gets few handshakes meanwhile.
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

// After a slow period, a leader whose disk hangs is replaced as soon as before. It has had no fast
// write since, from which it could know that the period is over.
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
		c.mustWrite(2500*ms, "after the leader's disk began to hang")
	})
}

// Only the leader's disk becomes slow, step by step. Another node would be faster, so it takes over.
func TestLeaderWithTheOnlySlowDiskGivesWay(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		for _, fsync := range []time.Duration{900 * ms, 1600 * ms, 3 * time.Second, 3 * time.Second} {
			c.slowDisks(fsync, leader)
			c.mustWrite(slowLimit, "beside one slow disk")
		}
		c.mustWrite(100*ms, "although a majority has fast disks")
	})
}

// Each write of the leader ends before the followers would notice its silence. If it stayed, it would
// reject the waiting writes during each of its own, and some clients would never get their turn. Near
// 2 s, a write ends just as an election begins, which the slow node must not win.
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
				c.mustWrite(8*time.Second, "beside one slow disk")
			}
			c.keepsWriting()
			if c.leader() == old {
				c.t.Errorf("%s still leads, although a majority has faster disks", name(old))
			}
		})
	}
}

// The follower that comes first by its id has a slow disk. Its election would take seconds, and it would then
// give way. Among five voters, two such nodes could succeed each other for as long as their disks are slow.
func TestFollowerWithASlowDiskComesLast(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 5}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		followers := c.rankedFollowers()
		c.slowDisks(1900*ms, followers[0])
		c.put(leader, "a", nil)
		time.Sleep(5 * time.Second) // all logs become equal
		c.kill(leader)
		c.mustWrite(afterCrash, "after the leader's crash")
		c.checkLeader(followers[1], term+1)
	})
}

// An election would cost more than one slow write, or than writes that stay below the disk timeout.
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
			c.t.Errorf("the term rose from %d to %d", term, now)
		}
	})
}

// makeLeaderGiveWay slows the leader's disk, and returns that node once it has fallen silent.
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

// The followers need longer for their election than the leader needs to step down, as distant ones
// do. If the old leader took part, it could win, and give way again and again. The seeds vary the
// order of the members.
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
				c.t.Errorf("%s was elected again, although it has given way", name(old))
			}
		})
	}
}

// The leader has given way, but the faster nodes die before they elect another one. Once they are
// back, the cluster needs the slow node for its majority.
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
			time.Sleep(20 * time.Second) // for the liveness connections and the spare connections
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

// A node joins, and another one is replaced, over round trips of 600 ms.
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

// All nodes share a processor that is fast enough while there is a leader. The network fails for
// four seconds, or all nodes restart.
func TestSlowProcessor(t *testing.T) {
	t.Parallel()
	for _, s := range []struct {
		nodes int
		work  time.Duration
	}{{3, 8 * ms}, {5, 3 * ms}} {
		slow := conditions{work: s.work}
		name := fmt.Sprintf("nodes=%d,work=%v", s.nodes, s.work)
		run(t, name+"/cut", setup{nodes: s.nodes, tls: true}, func(c *cluster) {
			c.set(slow)
			time.Sleep(5 * time.Second)
			for _, i := range c.initialMembers() {
				c.separate(i, c.initialMembers()...)
			}
			time.Sleep(4 * time.Second)
			c.heal()
			c.traffic()
			took := c.mustWrite(25*time.Second, "after the cut")
			dials, _ := c.traffic()
			c.t.Log(took, dials)
			// A node may keep 8 spare connections to each other one, and raft 3 more.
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

// fallBehind kills a follower, and writes so many bytes in values of 100 kB. It returns its host.
func (c *cluster) fallBehind(bytes int) int {
	leader := c.leader()
	behind := c.followers()[0]
	c.kill(behind)
	time.Sleep(2 * time.Second) // until the leader no longer keeps its log for it
	for i := range bytes / 100_000 {
		c.put(leader, fmt.Sprint("big", i), make([]byte, 100_000))
	}
	return behind
}

// A follower must catch up over a thin link, because the other one fails. No byte is sent twice.
func TestThinLink(t *testing.T) {
	t.Parallel()
	const missing = 5_000_000
	// raft-wal still returns the removed entries of its last segment, so it would send no snapshot.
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
				took := c.mustWrite(needed*11/10+3*time.Second, "over the thin link")
				_, sent := c.traffic()
				c.t.Log(took, sent)
				if isInstalled := strings.Contains(c.logs.String(), "Installed remote snapshot"); isInstalled != (kind == "snapshot") {
					c.t.Errorf("a snapshot was installed: %v", isInstalled)
				}
				if sent > missing*12/10 {
					c.t.Errorf("%d bytes were sent for %d missing ones", sent, missing)
				}
			})
		}
	}
}

// A follower forwards a value that its link needs four seconds for.
func TestThinLinkForwardsALargeValue(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 2}, func(c *cluster) {
		c.set(conditions{mbit: 1})
		c.put(c.followers()[0], "big", make([]byte, 500_000))
	})
}

// Everything is slow at once.
func TestEverythingIsSlow(t *testing.T) {
	t.Parallel()
	slow := conditions{roundTrip: 600 * ms, mbit: 1, work: ms}
	for _, nodes := range []int{3, 5} {
		run(t, fmt.Sprint("nodes=", nodes), setup{nodes: nodes, tls: true}, func(c *cluster) {
			c.set(slow)
			c.slowDisks(2*time.Second, c.initialMembers()...)
			c.kill(c.leader())
			c.t.Log(c.mustWrite(slowLimit, "after the kill"))
			c.mustWrite(slowLimit, "while it stays slow")
		})
	}
}
