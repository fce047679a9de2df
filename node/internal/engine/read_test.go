package engine_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// result is the result of a read.
type result struct {
	value string
	err   error
}

func (c *cluster) get(i int, key string, o engine.ReadOptions) result {
	return c.getAt(c.nodes[i], key, o)
}

func (c *cluster) getAt(n *engine.Node, key string, o engine.ReadOptions) result {
	v, err := n.Get(c.t.Context(), []byte(key), o)
	if err == nil && !v.Found {
		return result{err: errors.New("not found")}
	}
	return result{string(v.Value), err}
}

// getAsync is get in a goroutine.
func (c *cluster) getAsync(i int, key string, o engine.ReadOptions) <-chan result {
	n, out := c.nodes[i], make(chan result, 1) // stop removes the node from c.nodes
	go func() { out <- c.getAt(n, key, o) }()
	return out
}

func (c *cluster) put(i int, key, value string) {
	c.t.Helper()
	if _, err := c.nodes[i].Put(c.t.Context(), []byte(key), []byte(value), engine.Condition{}); err != nil {
		c.t.Fatalf("put at %s: %v", c.configs[i].ID, err)
	}
}

// makeLeader makes a node the leader without waiting for timeouts.
func (c *cluster) makeLeader(leader int) {
	c.t.Helper()
	// With a shorter log, the node would depose the leader, and lose the election to a third node.
	harness.Eventually(c.t, c.configs[leader].ID+" to have the log of the leader", func() error {
		for _, i := range c.others(leader) {
			if n := c.nodes[i]; n.Report().Primary && n.LastIndex() > c.nodes[leader].LastIndex() {
				return fmt.Errorf("%s has a longer log", c.configs[i].ID)
			}
		}
		return nil
	})
	c.elect(leader)
	c.leader()
}

// elect makes a node the leader, even if the other nodes do not learn of it.
func (c *cluster) elect(leader int) {
	c.t.Helper()
	var asked time.Time
	harness.Eventually(c.t, c.configs[leader].ID+" to lead", func() error {
		r := c.nodes[leader].Report()
		if r.Primary {
			return nil
		}
		if r.Role != healthcheck.RoleStarting && r.Role != healthcheck.RoleLeader && time.Since(asked) > 3*time.Second { // an earlier retry could interrupt the election on a busy machine
			asked = time.Now()
			c.nodes[leader].TimeoutNow()
		}
		return fmt.Errorf("%+v", r)
	})
}

var linearizable = engine.ReadOptions{Level: engine.Linearizable}

// The last responses to an old leader are delayed until another node leads. The old leader must not
// take them for a confirmation that it still leads. With raft's VerifyLeader instead of our rounds,
// it does.
func TestLateAnswerConfirmsNothing(t *testing.T) {
	t.Parallel()
	for _, trusting := range []bool{false, true} {
		t.Run(fmt.Sprint("VerifyLeader=", trusting), func(t *testing.T) {
			t.Parallel()
			if !trusting {
				if got := lateAnswer(t, false); got.value != "new" {
					t.Errorf("got %q (%v), although a new leader had acknowledged a newer value", got.value, got.err)
				}
				return
			}
			const tries = 5 // another response may reach the old leader first
			for range tries {
				if got := lateAnswer(t, true); got.value == "old" {
					return
				}
			}
			t.Errorf("VerifyLeader returned no stale value in %d tries, so this test cannot find such a fault in our rounds either", tries)
		})
	}
}

func lateAnswer(t *testing.T, trusting bool) result {
	c := startCluster(t, 3)
	relays := c.interpose()
	for i := range c.nodes {
		c.stop(i)
		cfg := &c.configs[i] // long timeouts, because responses are delayed
		timeouts(cfg, 10*time.Second)
		cfg.RPCTimeout = 20 * time.Second
	}
	for i := range c.nodes {
		c.start(i)
	}
	const a, b, other = 0, 1, 2
	c.makeLeader(a)
	c.put(a, "k", "old")
	if got := c.get(a, "k", linearizable); got.value != "old" {
		t.Fatalf("read %+v, want the value old", got)
	}
	release := relays[a][b].hold()
	defer release()
	// Both the responses to appends and to a heartbeat must be delayed. A later response would name
	// the new leader, and could arrive first.
	harness.Eventually(t, "delayed responses on both connections", func() error {
		if n := relays[a][b].heldResponses(); n < 2 {
			return fmt.Errorf("%d so far", n)
		}
		return nil
	})
	heal := []func(){relays[a][other].drop(), relays[b][a].drop(), relays[other][a].drop()}
	defer func() {
		for _, f := range heal {
			f()
		}
	}()
	c.elect(b)
	c.put(b, "k", "new")
	if trusting {
		called := c.nodes[a].TrustVerifyLeader()
		read := c.getAsync(a, "k", linearizable)
		<-called
		release()
		return <-read
	}
	read := c.getAsync(a, "k", linearizable)
	harness.Eventually(t, "the round to begin", func() error {
		if c.nodes[a].ReadRounds() < 2 {
			return errors.New("not yet")
		}
		return nil
	})
	release()
	for _, f := range heal {
		f()
	}
	return <-read
}

// A follower may have applied, and served, an entry that its leader has committed but not applied
// yet. So the leader's applied index is too low for reads on other nodes.
func TestLeaderThatAppliesLate(t *testing.T) {
	t.Parallel()
	for _, trusting := range []bool{false, true} {
		t.Run(fmt.Sprint("applied=", trusting), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, timeouts10s)
			l := c.leader()
			ahead, behind := c.others(l)[0], c.others(l)[1]
			reader := behind
			c.put(l, "k", "old")
			for i := range c.nodes {
				if got := c.get(i, "k", linearizable); got.value != "old" {
					t.Fatalf("read %+v, want the value old", got)
				}
			}
			if trusting { // the leader names an index to a follower without a round
				c.nodes[l].TrustAppliedIndex()
				reader = l
			}
			releases := []func(){c.nodes[l].HoldApply(), c.nodes[behind].HoldApply()}
			defer func() {
				for _, f := range releases {
					f()
				}
			}()
			n, put := c.nodes[l], make(chan error, 1)
			go func() {
				_, err := n.Put(t.Context(), []byte("k"), []byte("new"), engine.Condition{})
				put <- err
			}()
			harness.Eventually(t, "one follower to serve the new value", func() error {
				if got := c.get(ahead, "k", linearizable); got.value != "new" {
					return fmt.Errorf("%+v", got)
				}
				return nil
			})
			read := c.getAsync(reader, "k", linearizable)
			if trusting {
				if got := <-read; got.value != "old" {
					t.Errorf("got %+v, want the old value: this test cannot find the fault", got)
				}
				return
			}
			harness.Eventually(t, "the read to wait", func() error {
				if !c.nodes[reader].HasWaitingReads() {
					return errors.New("no read waits")
				}
				return nil
			})
			for _, f := range releases {
				f()
			}
			if got := <-read; got.value != "new" {
				t.Errorf("got %+v, although another node had served the new value", got)
			}
			if err := <-put; err != nil {
				t.Error(err)
			}
		})
	}
}

// raft handles heartbeats beside its main loop, so a follower may still name the old leader after
// it has voted for a new one. The old leader answers at once, and only the follower's check of its
// own term prevents a stale read.
func TestFollowerChecksItsTerm(t *testing.T) {
	t.Parallel()
	c, relays := startWithRelays(t, 3, timeouts10s, func(cfg *engine.Config) { cfg.ReadTimeout = 500 * time.Millisecond })
	old := c.leader()
	next, follower := c.others(old)[0], c.others(old)[1]
	c.put(old, "k", "old")
	c.sameState()
	defer c.nodes[follower].HoldApply()()
	for _, r := range []*relay{relays[old][next], relays[old][follower], relays[next][old]} {
		defer r.drop()()
	}
	c.elect(next)
	c.put(next, "k", "new")
	c.nodes[follower].Follow(c.nodes[old], c.nodes[next].Report().Term+1)
	if got := c.get(follower, "k", linearizable); got.err == nil {
		t.Errorf("read %q from a state that lacks an acknowledged write", got.value)
	}
}

func TestWeakerReadsCanBeForbidden(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.ReadLevel, cfg.WeakerReads = engine.Lease, false })
	c.put(0, "a", "v")
	for _, s := range []struct {
		query, header string
		status        int
	}{
		{"", "", 200},
		{"?consistency=linearizable", "", 200},
		{"?consistency=lease", "", 200},
		{"?consistency=eventual", "", 403},
		{"", "Dengine-Consistency: eventual", 403},
		{"?consistency=linearizable", "Dengine-Consistency: eventual", 200},
		{"?consistency=eventual", "Dengine-Consistency: linearizable", 403},
		{"?max_staleness=-1s", "", 400},
		{"?max_staleness=0s", "", 400},
		{"?max_staleness=soon", "", 400},
		{"", "Dengine-Max-Staleness: soon", 400},
		{"?max_staleness=1s", "", 200},
	} {
		headers := []string{}
		if s.header != "" {
			headers = append(headers, s.header)
		}
		if a := c.do("GET", c.api(0, "/kv/a"+s.query), "", headers...); a.status != s.status {
			t.Errorf("%s %s: %+v, want %d", s.query, s.header, a, s.status)
		}
	}
}
