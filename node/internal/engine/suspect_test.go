package engine_test

import (
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// watched starts n nodes with relays between them, and waits until all followers are connected to
// the leader for crash detection.
func watched(t *testing.T, n int, tune ...func(*engine.Config)) (*cluster, [][]*relay, int) {
	t.Helper()
	c, relays := startWithRelays(t, n, tune...)
	var l int
	harness.Eventually(t, "every follower to be connected to its leader", func() error {
		l = c.leader()
		for _, f := range c.others(l) {
			if !c.nodes[f].IsWatching() || relays[f][l].open('W') == 0 {
				return fmt.Errorf("%s does not", c.configs[f].ID)
			}
		}
		return nil
	})
	return c, relays, l
}

// checkLeaderStays checks for a second that the leader stays, and that no node has called an
// election because of a crash.
func (c *cluster) checkLeaderStays(l int) {
	c.t.Helper()
	term := c.nodes[l].Report().Term
	never(c.t, time.Second, "another leader or term", func() bool {
		r := c.nodes[l].Report()
		return r.Leader.ID != c.configs[l].ID || r.Term != term
	})
	c.checkElections(0)
}

// crashCounts returns how often the running nodes have suspected a leader, and how many elections
// they have called because of that.
func (c *cluster) crashCounts() (suspicions, elections int) {
	for _, n := range c.nodes {
		if n != nil {
			a, b := n.CrashCounts()
			suspicions, elections = suspicions+a, elections+b
		}
	}
	return suspicions, elections
}

// checkNoSuspicion checks that no node has suspected a leader.
func (c *cluster) checkNoSuspicion() {
	c.t.Helper()
	if s, e := c.crashCounts(); s != 0 || e != 0 {
		c.t.Errorf("%d suspicions and %d elections without a crash, want none", s, e)
	}
}

// checkElections checks how many elections the nodes have called because of a crash. The number of
// suspicions does not matter: on a busy machine, late appends of the old leader may end a
// suspicion, which then begins again.
func (c *cluster) checkElections(want int) {
	c.t.Helper()
	// A node counts its election after it has called it, and may have won it before.
	harness.Within(harness.Patience, func() bool {
		_, elections := c.crashCounts()
		return elections >= want
	})
	if s, e := c.crashCounts(); e != want {
		c.t.Errorf("%d elections after %d suspicions, want %d", e, s, want)
	}
}

// waitForSuccessor waits until another node than l leads in a later term, and returns this term.
func (c *cluster) waitForSuccessor(l int, term uint64, what string) (next uint64) {
	c.t.Helper()
	harness.Eventually(c.t, what, func() error {
		for _, i := range c.others(l) {
			if r := c.nodes[i].Report(); r.Primary && r.Term > term {
				next = r.Term
				return nil
			}
		}
		return fmt.Errorf("none yet")
	})
	return next
}

// timeouts2s is for tests in which the leader must stay. The default heartbeat timeout may expire
// on a machine that is busy with tests.
func timeouts2s(cfg *engine.Config) { timeouts(cfg, 2*time.Second) }

// timeouts10s is for tests that wait for no timeout. See also settle.
func timeouts10s(cfg *engine.Config) { timeouts(cfg, 10*time.Second) }

func TestCutWatchIsNoCrash(t *testing.T) {
	t.Parallel()
	c, relays, l := watched(t, 3, timeouts10s)
	f := c.others(l)[0]
	before := relays[f][l].count('W')
	relays[f][l].cut("W")
	harness.Eventually(t, "a new watch", func() error {
		if relays[f][l].count('W') <= before || !c.nodes[f].IsWatching() {
			return fmt.Errorf("%d watches so far", relays[f][l].count('W'))
		}
		return nil
	})
	c.checkLeaderStays(l)
	c.checkNoSuspicion()
}

// Dropped packets do not close connections, and do not look like a refused port, even if the
// connection for crash detection was reset.
func TestDroppedPacketsAreNoCrash(t *testing.T) {
	t.Parallel()
	for _, reset := range []bool{false, true} {
		t.Run(fmt.Sprint("reset=", reset), func(t *testing.T) {
			t.Parallel()
			c, relays, l := watched(t, 3, timeouts2s)
			term := c.nodes[l].Report().Term
			for _, f := range c.others(l) {
				defer relays[f][l].drop()()
				defer relays[l][f].drop()()
				if reset {
					relays[f][l].cut("W")
				}
			}
			c.waitForSuccessor(l, term, "an election by the heartbeat timeout")
			c.checkNoSuspicion()
		})
	}
}

func TestLeaderRefusedToOneFollower(t *testing.T) {
	t.Parallel()
	t.Run("appends continue", func(t *testing.T) {
		t.Parallel()
		c, relays, l := watched(t, 3, timeouts10s)
		f := c.others(l)[0]
		relays[f][l].refuse()
		relays[f][l].cut("RCW")
		c.checkLeaderStays(l)
		c.checkNoSuspicion()
	})
	t.Run("appends stop", func(t *testing.T) {
		t.Parallel()
		c, relays, l := watched(t, 3, timeouts10s)
		f := c.others(l)[0]
		for _, r := range []*relay{relays[f][l], relays[l][f]} {
			r.refuse()
			r.cut("RCW")
		}
		harness.Eventually(t, "a suspicion", func() error {
			if s, _ := c.nodes[f].CrashCounts(); s == 0 {
				return fmt.Errorf("none yet")
			}
			return nil
		})
		c.checkLeaderStays(l)
	})
}

// If a leader's port refuses all connections but its appends arrive, the leader is alive.
func TestAppendsShowThatTheLeaderIsAlive(t *testing.T) {
	t.Parallel()
	c, relays, l := watched(t, 5, timeouts10s)
	for _, f := range c.others(l) {
		relays[f][l].refuse()
		defer relays[f][l].accept() // so that the leader finds a successor when it stops
	}
	for _, f := range c.others(l) {
		relays[f][l].cut("RCW")
	}
	c.checkLeaderStays(l)
	c.checkNoSuspicion()
}

// simulateCrash closes all connections of a node, and makes its port refuse new ones, as if its
// process had ended.
func (c *cluster) simulateCrash(relays [][]*relay, i int) {
	for j := range c.nodes {
		if j != i {
			relays[j][i].refuse()
			relays[i][j].refuse()
		}
	}
	for j := range c.nodes {
		if j != i {
			relays[j][i].cut("RCW")
			relays[i][j].cut("RCW")
		}
	}
}

// After a real crash, the leader is replaced with one election. This is the positive case for the
// other tests in this file.
func TestCrashIsDetected(t *testing.T) {
	t.Parallel()
	for _, n := range []int{3, 5} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			t.Parallel()
			c, relays, l := watched(t, n, timeouts10s)
			term := c.nodes[l].Report().Term
			c.simulateCrash(relays, l)
			if next := c.waitForSuccessor(l, term, "the next leader"); next != term+1 {
				t.Errorf("the next leader has term %d, want %d", next, term+1)
			}
			c.checkElections(1)
		})
	}
}

// A leader may crash before all followers are connected to it for crash detection, for example
// right after its election.
func TestCrashBeforeTheWatch(t *testing.T) {
	t.Parallel()
	c, relays, l := watched(t, 3, timeouts10s)
	next, late := c.others(l)[0], c.others(l)[1]
	// A node accepts the calls of a member only after it has once reached that member's address.
	c.makeLeader(next)
	c.makeLeader(l)
	relays[late][next].refuse()
	c.makeLeader(next)
	harness.Eventually(t, "the follower without a connection to follow the new leader", func() error {
		if r := c.nodes[late].Report(); r.Leader.ID != c.configs[next].ID || !r.Ready {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	term := c.nodes[next].Report().Term
	c.checkLeaderStays(next)
	c.simulateCrash(relays, next)
	c.waitForSuccessor(next, term, "the next leader")
	c.checkElections(1)
	if s, _ := c.nodes[late].CrashCounts(); s == 0 {
		t.Error("the follower without a connection waited for the heartbeat timeout")
	}
}

// A leader that fails does not transfer leadership. To the other nodes this is a crash, even if the
// program continues to run.
func TestFailedLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	harness.Eventually(t, "every follower to be connected to its leader", func() error {
		for _, f := range c.others(l) {
			if !c.nodes[f].IsWatching() {
				return fmt.Errorf("%s does not", c.configs[f].ID)
			}
		}
		return nil
	})
	term := c.nodes[l].Report().Term
	failed := c.nodes[l]
	c.nodes[l] = nil
	failed.Fail(errors.New("the disk is on fire"))
	if err := failed.Close(); err != nil {
		t.Log(err) // a node that has failed does not wait long for raft
	}
	if next := c.waitForSuccessor(l, term, "the next leader"); next != term+1 {
		t.Errorf("the next leader has term %d, want %d", next, term+1)
	}
	c.checkElections(1)
	runtime.KeepAlive(failed) // otherwise, the garbage collector could close sockets that the node has left open
}

// If another service responds on the leader's port, this does not prove that the leader has crashed.
func TestOtherServiceOnTheLeadersPort(t *testing.T) {
	t.Parallel()
	c, relays, l := watched(t, 3, timeouts2s)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		for {
			s, err := ln.Accept()
			if err != nil {
				return
			}
			_, _ = s.Write([]byte("220 a mail server\r\n"))
			s.Close()
		}
	}()
	term := c.nodes[l].Report().Term
	for _, f := range c.others(l) {
		relays[f][l].redirect(ln.Addr().String())
		relays[l][f].refuse()
	}
	for _, f := range c.others(l) {
		relays[f][l].cut("RCW")
		relays[l][f].cut("RCW")
	}
	c.waitForSuccessor(l, term, "an election by the heartbeat timeout")
	c.checkNoSuspicion()
}

// A learner does not suspect its leader, and takes no part in elections.
func TestLearnerDoesNotSuspect(t *testing.T) {
	t.Parallel()
	c, relays, l := watched(t, 5, timeouts10s, func(cfg *engine.Config) { cfg.Learner = true })
	f := c.others(l)[0]
	if err := c.nodes[l].Demote(c.configs[f].ID); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "the learner to know", func() error {
		if r := c.nodes[f].Report(); r.Role != "learner" {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	term := c.nodes[l].Report().Term
	c.simulateCrash(relays, l)
	harness.Eventually(t, "a voter to lead", func() error {
		for _, i := range c.others(l) {
			if r := c.nodes[i].Report(); i != f && r.Primary && r.Term > term {
				return nil
			}
		}
		return fmt.Errorf("none yet")
	})
	c.checkElections(1)
	if s, _ := c.nodes[f].CrashCounts(); s != 0 {
		t.Errorf("the learner suspected its leader")
	}
}

// A node that hears from its leader supports no election. It rejects the requests of nodes that are
// no voters.
func TestOpinionOfALiveLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	l := c.leader()
	f, g := c.others(l)[0], c.others(l)[1]
	for _, i := range []int{l, f} {
		if s, p, why := c.nodes[i].Opinion(c.configs[g].ID); s || p || why != "" {
			t.Errorf("%s: supports %v, promises %v, error %q; want a plain refusal", c.configs[i].ID, s, p, why)
		}
	}
	if _, _, why := c.nodes[f].Opinion("n9"); !strings.Contains(why, "not a voter") {
		t.Errorf("an unknown node gets the error %q, want one that says that it is not a voter", why)
	}
}
