package nemesis

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

func TestFaultsAreNamed(t *testing.T) {
	t.Parallel()
	var seen []string
	for _, f := range Faults() {
		if f.Name == "" || f.What == "" || slices.Contains(seen, f.Name) || strings.ContainsAny(f.Name, "+, ") || f.Most <= f.Least {
			t.Errorf("Faults: got %+v, want a unique name without +, comma or space, a description, and Most above Least", f)
		}
		seen = append(seen, f.Name)
	}
}

// Each node in a ring stays connected to its two neighbours. With only three nodes, one of those
// links is cut as well.
func TestRing(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		ring string
		want map[string]string // for each node, the senders that cannot reach it
	}{
		{"a b c", map[string]string{"a": "c", "c": "a"}},
		{"a b c d e", map[string]string{"a": "c d", "b": "d e", "c": "a e", "d": "a b", "e": "b c"}},
	} {
		got := map[string][]string{}
		for _, l := range acrossRing(strings.Fields(tt.ring)) {
			got[l.To] = append(got[l.To], l.From)
		}

		for to, from := range got {
			slices.Sort(from)
			if strings.Join(from, " ") != tt.want[to] {
				t.Errorf("%s: %s receives nothing from %v, want %s", tt.ring, to, from, tt.want[to])
			}
		}
		if len(got) != len(tt.want) {
			t.Errorf("%s: got %v, want %v", tt.ring, got, tt.want)
		}
	}
}

// A node that is kept down by two faults restarts only when both are healed. A node that exits for
// no reason is restarted and reported as a finding.
func TestFaultsHealOnlyThemselves(t *testing.T) {
	t.Parallel()
	c := New(harness.Start(t, Options(nil, 3)))
	p := c.Nodes[0]
	one, other := c.keepDown(p), c.keepDown(p)

	if one(); p.Running() {
		t.Error("the node runs, although one fault still keeps it down")
	}
	if err := c.restartEnded(); err == nil || p.Running() {
		t.Errorf("the node was started, although a fault keeps it down: %v", err)
	}
	if other(); !p.Running() {
		t.Error("no fault keeps the node down, and it does not run")
	}
	if c.awaitComplete(); c.Finding() != "" {
		t.Errorf("after healing: got %q, want no finding", c.Finding())
	}
	p.Kill()
	if c.awaitComplete(); !strings.Contains(c.Finding(), "ended by itself") {
		t.Errorf("want the finding that the node ended by itself, got %q", c.Finding())
	}
}

// waitForWrite times out when there is no majority, unless an active fault could be the cause.
func TestWritesMustGoOn(t *testing.T) {
	t.Parallel()
	o := Options(nil, 3)
	o.LBArgs = []string{"--hold-timeout", "100ms"}
	c := New(harness.Start(t, o))

	up := c.keepDown(c.Nodes...)
	if c.awaitWrite(200 * ms) {
		t.Error("waitForWrite succeeded with all nodes down, want a timeout")
	}

	_, ended := c.admit(Fault{})
	defer ended()
	time.AfterFunc(time.Second, up)
	if !c.awaitWrite(200 * ms) {
		t.Error("waitForWrite timed out while another fault was active")
	}
}

// A log message that merely mentions a panic must not count as one.
func TestPanicked(t *testing.T) {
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
