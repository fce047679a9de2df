package launcher_test

import (
	"testing"

	"github.com/dengine/dengine/launcher/internal/process"
)

// Invalid membership changes are rejected without side effects.
func TestImpossibleMemberChanges(t *testing.T) {
	t.Parallel()
	c := up(t, nil)

	c.refused("add", "n2", "n2 is already a member", "start n2")
	c.refused("add", "lb", "must be one of n1 to n7")
	c.refused("add", "n8", "must be one of n1 to n7")
	c.refused("remove", "lb", "is the balancer")
	c.refused("replace", "lb", "is the balancer")
	c.refused("remove", "n4", `"n4"`, "n1, n2, n3, lb")
	for _, action := range []string{"remove", "replace"} {
		c.refused(action, "leader", "requires a process name")
	}

	c.do("kill", "n1")
	c.refused("replace", "n2", "1 of the other voters are running, and 2 are needed")

	s := c.status()
	if len(s.Nodes) != 3 {
		t.Fatalf("got %d nodes, want 3", len(s.Nodes))
	}
	wantState(t, s.Nodes[1].Status, process.StateRunning)
}
