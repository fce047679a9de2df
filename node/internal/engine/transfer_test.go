package engine_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// A node accepts leadership, but cannot use it because its disk hangs. The leader then transfers
// leadership to the next node. The leader chooses the first node at random, because the one that
// hangs has nothing to write and seems healthy.
func TestTransferFallsBack(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	for range 4 {
		l := c.leader()
		before := c.nodes[l].Report().Term
		hung, good := c.others(l)[0], c.others(l)[1]
		release := c.nodes[hung].HangLog()
		c.stop(l)
		// With one node stopped and one hung, no node can win an election. A newer term shows that
		// the leader has transferred leadership.
		if r := c.nodes[good].Report(); r.Term <= before {
			t.Errorf("leadership was not transferred to %s: %+v", r.ID, r)
		}
		release()
		c.start(l)
	}
	c.leader()
	c.sameState()
}

// A leader does not transfer leadership to a node that cannot lead. The error gives the reason, and
// the leader continues in its term.
func TestTransferToANodeThatCannotLead(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, why string
		impair    func(c *cluster, relays [][]*relay, leader, target int) (heal func())
	}{
		{"it is down", "connect to member", func(c *cluster, _ [][]*relay, _, target int) func() {
			c.stop(target)
			return func() {}
		}},
		{"it hangs", "has not answered", func(_ *cluster, relays [][]*relay, leader, target int) func() {
			return relays[leader][target].drop()
		}},
		{"it lacks entries", "its log lacks 1 of", func(c *cluster, _ [][]*relay, leader, target int) func() {
			release := c.nodes[target].HangLog()
			c.put(leader, "a", "v")
			return release
		}},
		{"it cannot connect to the others", "cannot connect to a majority", func(c *cluster, relays [][]*relay, _, target int) func() {
			for _, o := range c.others(target) {
				relays[target][o].refuse()
			}
			return func() {}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			c, relays := startWithRelays(t, 3, timeouts2s)
			l := c.leader()
			target, term := c.others(l)[0], c.nodes[l].Report().Term
			defer tt.impair(c, relays, l, target)()
			// On a busy machine, an earlier check of the target may time out, and give another reason.
			harness.Eventually(t, "a refusal with the reason "+tt.why, func() error {
				err := c.nodes[l].TransferLeadership(t.Context(), c.configs[target].ID)
				if !errors.Is(err, engine.ErrCannotLead) {
					t.Fatalf("transfer: got %v, want ErrCannotLead", err)
				}
				if !strings.Contains(err.Error(), tt.why) {
					return err
				}
				return nil
			})
			c.put(l, "b", "v")
			if r := c.nodes[l].Report(); r.Term != term || r.Role != healthcheck.RoleLeader {
				t.Errorf("got %+v, want that the node still leads in term %d", r, term)
			}
		})
	}
}

// If a node crashes while it takes over leadership, the old leader needs at most one election to
// lead again. It does not wait for raft's election timeout, during which raft rejects all writes.
// It needs no election if the node crashed before it answered the request to take over, because
// raft then ends the transfer by itself.
func TestTransferTargetDies(t *testing.T) {
	t.Parallel()
	c, relays, l := watched(t, 3, timeouts30s)
	target, term := c.others(l)[0], c.nodes[l].Report().Term
	defer c.nodes[target].HangLog()() // the node cannot store its vote for itself, and so does not win
	transferred := make(chan error, 1)
	go func() { transferred <- c.nodes[l].TransferLeadership(t.Context(), c.configs[target].ID) }()
	harness.Eventually(t, "the target to ask for votes", func() error {
		if r := c.nodes[target].Report(); r.Role != healthcheck.RoleCandidate {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	c.simulateCrash(relays, target)
	if err := <-transferred; !errors.Is(err, engine.ErrCannotLead) {
		t.Errorf("transfer: got %v, want ErrCannotLead", err)
	}
	harness.Eventually(t, "the leader to lead again", func() error {
		if r := c.nodes[l].Report(); !r.Primary || r.Term > term+1 {
			return fmt.Errorf("%+v, after term %d", r, term)
		}
		return nil
	})
	c.put(l, "a", "v")
}
