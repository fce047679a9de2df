package launcher_test

import (
	"testing"

	"github.com/dengine/dengine/launcher/internal/process"
)

// Invalid membership changes are rejected without side effects.
func TestInvalidMembershipChangesAreRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)

	c.wantRejected("add", "n2", "n2 is already a member", "start n2")
	c.wantRejected("add", "lb", "must be one of n1 to n7")
	c.wantRejected("add", "n8", "must be one of n1 to n7")
	c.wantRejected("remove", "lb", "is the balancer")
	c.wantRejected("replace", "lb", "is the balancer")
	c.wantRejected("remove", "n4", `"n4"`, "n1, n2, n3, lb")
	for _, action := range []string{"remove", "replace"} {
		c.wantRejected(action, "leader", "requires a process name")
	}

	c.do("kill", "n1")
	c.wantRejected("replace", "n2", "1 of the other voters are running, and 2 are needed")

	s := c.status()
	if len(s.Nodes) != 3 {
		t.Fatalf("the cluster has %d nodes after the rejected membership changes, want 3", len(s.Nodes))
	}
	wantState(t, s.Nodes[1].Status, process.StateRunning)
}
