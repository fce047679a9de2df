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

// timeouts30s sets timeouts after which raft calls an election by itself only if the test has failed.
func timeouts30s(cfg *engine.Config) { timeouts(cfg, harness.Patience/2) }

// crash ends a node without a transfer of leadership.
func (c *cluster) crash(i int) {
	c.t.Helper()
	n := c.nodes[i]
	c.nodes[i] = nil
	n.Fail(errors.New("the test simulates a crash"))
	if err := n.Close(); err != nil {
		c.t.Log(err) // a node that has failed does not wait long for raft
	}
	c.closePorts(i)
}

// Any two of three voters elect a leader as soon as both run, whatever each of them knew about the
// last leader.
func TestMajorityElectsAtOnce(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name      string
		interrupt func(c *cluster, leader, away, other int)
	}{
		{"the leader restarts while a follower is away", func(c *cluster, leader, away, _ int) {
			c.crash(away)
			c.crash(leader)
			c.start(leader)
		}},
		{"a follower with a shorter log returns", func(c *cluster, leader, away, _ int) {
			c.crash(away)
			c.put(leader, "a", "v")
			c.crash(leader)
			c.start(away)
		}},
		{"both start again", func(c *cluster, leader, away, other int) {
			c.crash(away)
			c.crash(leader)
			c.crash(other)
			c.start(leader)
			c.start(other)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, timeouts30s)
			l := c.leader()
			others, term := c.others(l), c.nodes[l].Report().Term
			tt.interrupt(c, l, others[0], others[1])
			if next := c.leader(); c.nodes[next].Report().Term <= term {
				t.Errorf("report of the next leader: got %+v, want a term above %d", c.nodes[next].Report(), term)
			}
		})
	}
}

// The members of a new cluster elect their first leader although only the founder has log entries.
func TestNewClusterElectsAtOnce(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, timeouts30s)
	for i := range c.nodes {
		c.start(i)
	}
	c.leader()
}

// A candidate without a majority wins as soon as a voter returns. It does not wait for raft's
// election timeout.
func TestCandidateWinsWhenAVoterReturns(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, func(cfg *engine.Config) { cfg.HeartbeatTimeout, cfg.ElectionTimeout = time.Second, harness.Patience })
	l := c.leader()
	away, survivor := c.others(l)[0], c.others(l)[1]
	c.crash(away)
	c.put(l, "a", "v") // so that only the survivor can win
	c.crash(l)
	harness.Eventually(t, "the survivor to ask for votes", func() error {
		if r := c.nodes[survivor].Report(); r.Role != healthcheck.RoleCandidate {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	c.start(away)
	if now := c.leader(); now != survivor {
		t.Errorf("%s leads, want %s, which has the longer log", c.configs[now].ID, c.configs[survivor].ID)
	}
}

// A voter that has promised its support to one candidate supports the next one as soon as the first
// one has ended.
func TestPromiseEndsWithTheProcess(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts30s, func(cfg *engine.Config) { cfg.ElectionTimeout = 2 * harness.Patience })
	l := c.leader()
	ended, voter := c.others(l)[0], c.others(l)[1]
	c.crash(ended)
	c.crash(l)
	for _, i := range []int{ended, l} {
		harness.Eventually(t, "a promise to "+c.configs[i].ID, func() error {
			if supports, promised, why := c.nodes[voter].Opinion(c.configs[i].ID); !supports || !promised {
				return fmt.Errorf("%v %v %q", supports, promised, why)
			}
			return nil
		})
	}
}

// A voter that is stopping calls no election, so the other one must not leave the election to it.
func TestStoppingVoterDoesNotDelayTheElection(t *testing.T) {
	t.Parallel()
	for stopping := range 2 { // one of the two has the smaller id
		c := startCluster(t, 3, timeouts30s)
		l := c.settle()
		others := c.others(l)
		c.sameState()
		c.nodes[others[stopping]].BeginDrain()
		c.crash(l)
		next := c.nodes[others[1-stopping]]
		harness.Eventually(t, "the other voter to lead", func() error {
			if r := next.Report(); !r.Primary {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
}
