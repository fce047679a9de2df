package nemesis

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

func TestFaultDefinitionsAreValid(t *testing.T) {
	t.Parallel()
	var seen []string
	for _, f := range Faults() {
		if f.Name == "" || strings.ContainsAny(f.Name, "+, ") {
			t.Errorf("fault name %q is empty or contains a plus, comma or space", f.Name)
		}
		if slices.Contains(seen, f.Name) {
			t.Errorf("duplicate fault name %q", f.Name)
		}
		if f.Description == "" {
			t.Errorf("fault %q has no description", f.Name)
		}
		if f.MaxDuration <= f.MinDuration {
			t.Errorf("fault %q: MaxDuration = %v, want more than MinDuration (%v)", f.Name, f.MaxDuration, f.MinDuration)
		}
		seen = append(seen, f.Name)
	}
}

// Each node in a ring stays connected to its two neighbours. With only three nodes, one of those
// links is cut as well.
func TestRingPartitionDisconnectsNonAdjacentNodes(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		ring string
		want map[string]string // for each node, the senders that cannot reach it
	}{
		{"a b c", map[string]string{"a": "c", "c": "a"}},
		{"a b c d e", map[string]string{"a": "c d", "b": "d e", "c": "a e", "d": "a b", "e": "b c"}},
	} {
		got := map[string][]string{}
		for _, l := range nonAdjacentLinks(strings.Fields(tt.ring)) {
			got[l.To] = append(got[l.To], l.From)
		}

		blocked := map[string]string{}
		for to, from := range got {
			slices.Sort(from)
			blocked[to] = strings.Join(from, " ")
		}
		if diff := cmp.Diff(tt.want, blocked); diff != "" {
			t.Errorf("ring %q: peers that each node cannot hear from (-want +got):\n%s", tt.ring, diff)
		}
	}
}

// A node that is kept down by two faults restarts only when both are healed. A node that exits for
// no reason is restarted and reported as a finding.
func TestNodeRestartsOnlyAfterAllFaultsHeal(t *testing.T) {
	t.Parallel()
	c := New(harness.Start(t, Options(nil, 3)))
	p := c.Nodes[0]
	healFirst, healSecond := c.keepDown(p), c.keepDown(p)

	healFirst()
	if p.Running() {
		t.Error("node restarted after only one of two faults was healed")
	}
	if err := c.restartExited(); err == nil {
		t.Error("restartExited succeeded while a fault was keeping a node down, want an error")
	}
	if p.Running() {
		t.Error("restartExited started a node that a fault should have kept down")
	}

	healSecond()
	if !p.Running() {
		t.Error("node is still down after both faults were healed")
	}
	c.waitUntilHealthy()
	if got := c.FirstFinding(); got != "" {
		t.Errorf("after both faults were healed, the cluster reported the problem %q, want none", got)
	}

	p.Kill()
	c.waitUntilHealthy()
	if got, want := c.FirstFinding(), "ended by itself"; !strings.Contains(got, want) {
		t.Errorf("after a node exited unexpectedly, the cluster reported %q, want it to contain %q", got, want)
	}
}

// waitForWrite times out when there is no majority, unless an active fault could be the cause.
func TestAvailabilityCheckDoesNotTimeOutDuringFault(t *testing.T) {
	t.Parallel()
	o := Options(nil, 3)
	o.LBArgs = []string{"--hold-timeout", "100ms"}
	c := New(harness.Start(t, o))

	bringUp := c.keepDown(c.Nodes...)
	if c.waitForWrite(200 * ms) {
		t.Error("waitForWrite succeeded with all nodes down, want a timeout")
	}

	_, done := c.beginFault(Fault{})
	defer done()
	time.AfterFunc(time.Second, bringUp)
	if !c.waitForWrite(200 * ms) {
		t.Error("waitForWrite timed out during a fault, want it to keep waiting")
	}
}

// A log message that merely mentions a panic must not count as one.
func TestPanicsAreDistinguishedFromOrdinaryLogLines(t *testing.T) {
	t.Parallel()
	for log, want := range map[string]bool{
		"error: it is damaged":                      false,
		"node stops\npanic: page 7 already freed\n": true,
		"unexpected fault address 0x7f\nfatal error: fault\n[signal SIGBUS: bus error": true,
		`{"msg":"a panic: of others"}`: false,
	} {
		if got := panicked(log); got != want {
			t.Errorf("panicked(%q) = %v, want %v", log, got, want)
		}
	}
}
