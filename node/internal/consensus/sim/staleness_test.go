package sim

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
)

// No node has served a read when the majority is lost, so none has had a reason to run a round.
func TestBoundedReadOnQuietClusterIsServedForItsWholeLimit(t *testing.T) {
	t.Parallel()
	bounded := engine.ReadOptions{Level: engine.Eventual, MaxStaleness: 8 * time.Second}
	for _, nodes := range []int{3, 5} {
		run(t, fmt.Sprint(nodes, " nodes"), options{nodes: nodes}, func(c *cluster) {
			leader := c.leader()
			c.put(leader, "a", []byte("v"))
			time.Sleep(time.Second)
			rounds := c.readRounds(leader)
			time.Sleep(2 * bounded.MaxStaleness)
			if extra := c.readRounds(leader) - rounds; extra != 0 {
				c.t.Errorf("the idle leader ran %d rounds, want none", extra)
			}

			for _, i := range c.initialMembers() {
				c.partition(i, c.initialMembers()...)
			}
			time.Sleep(bounded.MaxStaleness - time.Second)
			for _, i := range c.initialMembers() {
				c.mustRead(i, "a", bounded, "v")
			}

			time.Sleep(time.Second + ms)
			for _, i := range c.initialMembers() {
				if _, err := c.get(i, "a", bounded); !errors.Is(err, engine.ErrTooStale) {
					c.t.Errorf("read on %s after the limit returned %v, want ErrTooStale", nodeName(i), err)
				}
			}
		})
	}
}

// The leader keeps answering one follower for a while, but only a majority can prove anything.
func TestLeaderInMinorityDoesNotRefreshItsFollower(t *testing.T) {
	t.Parallel()
	bounded := engine.ReadOptions{Level: engine.Eventual, MaxStaleness: 3 * time.Second}
	simulate(t, options{nodes: 5}, func(c *cluster) {
		leader, followers := c.leader(), c.followers()
		c.put(leader, "a", []byte("v"))
		time.Sleep(time.Second)

		c.partition(leader, followers[1:]...)
		c.partition(followers[0], followers[1:]...)
		time.Sleep(bounded.MaxStaleness + ms)
		if _, err := c.get(followers[0], "a", bounded); !errors.Is(err, engine.ErrTooStale) {
			c.t.Errorf("read in the minority returned %v, want ErrTooStale", err)
		}
	})
}
