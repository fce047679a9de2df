package consensus_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
)

// A learner must not be promoted until it has applied the log, not just received it.
func TestLearnerIsNotPromotedUntilCaughtUp(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	slow := c.Others(l)[0]

	release := c.Nodes[slow].Group.HoldApply()
	defer release()
	if err := c.Nodes[l].Group.Demote(c.Configs[slow].Name); err != nil {
		t.Fatal(err)
	}
	for k := range 10 {
		c.Put(l, fmt.Sprint("k", k), "v")
	}

	voter := func(i int) bool {
		for _, m := range c.Role(l, "").Members {
			if m.ID == c.Configs[i].Name {
				return m.Voter
			}
		}
		return false
	}
	clustertest.Never(t, time.Second, "a learner that has not caught up was promoted", func() bool { return voter(slow) })

	release()
	harness.Eventually(t, "the learner to be promoted", func() error {
		if !voter(slow) {
			return errors.New("still a learner")
		}
		return nil
	})
}
