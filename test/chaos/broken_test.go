package chaos

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/chaos/workload"
	"github.com/dengine/dengine/test/harness"
)

// brokenNode is a defect of nodes, and the workloads that must detect it.
type brokenNode struct {
	name       string
	env        string          // environment variable of all nodes that causes the defect; see the files faults.go below node
	faults     []nemesis.Fault // faults that make the defect visible
	detectedBy []string
}

// brokenNodes returns all defects. The workload deduplication does not read data, so it detects only forgotten
// deduplication ids.
func brokenNodes(t *testing.T) []brokenNode {
	t.Helper()
	all := slices.DeleteFunc(workload.Names(), func(name string) bool { return name == "locks" }) // it writes too little
	without := func(workload string) []string {
		return slices.DeleteFunc(slices.Clone(all), func(name string) bool { return name == workload })
	}
	data := without("deduplication")
	// The workload registers rarely detects a write that is executed twice: another write must come between the two
	// executions, and a read after them. It did so in one of eight rounds.
	doubles := without("registers")
	doubles = slices.DeleteFunc(doubles, func(name string) bool { return name == "mirrors" }) // a copy of a step fails its check
	return []brokenNode{
		{"stale reads", "DENGINE_FAULT_STALE_READS=1", named(t, "two-way"), data},
		{"no fsync", "DENGINE_FAULT_LATE_DISK=1", named(t, "kill-all"), data},
		{"acknowledged before it is committed", "DENGINE_FAULT_EARLY_ACK=1", named(t, "kill"), data},
		{"deduplication ids are forgotten", "DENGINE_FAULT_NO_DEDUPLICATION=1", named(t, "pause"), doubles},
	}
}

// brokenTransactions returns the defects for which the workloads of transactions, locks and mirrors exist. To save
// time, only "make chaos-broken" tests them.
func brokenTransactions(t *testing.T) []brokenNode {
	t.Helper()
	return []brokenNode{
		{"keys expire by the node's clock", "DENGINE_FAULT_OWN_CLOCK=1", named(t, "clock"), []string{"locks"}},
		{"ranges are not checked", "DENGINE_FAULT_SKIP_RANGES=1", named(t, "slow"), []string{"routes"}},
		{"expired keys are not reported", "DENGINE_FAULT_SILENT_EXPIRY=1", named(t, "slow"), []string{"mirrors"}},
		{"followers resend blindly", "DENGINE_FAULT_BLIND_RESEND=1", named(t, "reset"), []string{"txns", "routes"}},
	}
}

const (
	brokenRounds = 5 // at least one of these rounds must detect the defect
	brokenLasts  = 4 * time.Second
)

// Each defect is detected while all workloads run. Without this test, a passed round would prove nothing.
func TestBrokenNodesAreCaught(t *testing.T) {
	t.Parallel()
	for _, b := range brokenNodes(t) {
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			t.Log(b.caught(t, shortLoad()))
		})
	}
}

// Each workload detects the defect alone. This takes minutes: "make chaos-broken" runs it.
func TestEveryWorkloadCatchesBrokenNodes(t *testing.T) {
	if os.Getenv("DENGINE_TEST_CHAOS_BROKEN") == "" {
		t.Skip(`run by "make chaos-broken"`)
	}
	for _, b := range slices.Concat(brokenNodes(t), brokenTransactions(t)) {
		for _, name := range b.detectedBy {
			load := workload.DefaultProfile()
			load.Only = []string{name}
			t.Run(b.name+"/"+name, func(t *testing.T) { t.Log(b.caught(t, load)) })
		}
	}
}

// caught runs rounds until one detects the defect, and returns its verdict.
func (b brokenNode) caught(t *testing.T, load workload.Profile) string {
	t.Helper()
	for n := range brokenRounds {
		c := harness.Start(t, harness.Options{Relays: true, Faults: true, Bank: true, NodeEnv: []string{b.env}, NodeArgs: linearizable.NodeArgs()})
		s := Setup{Reads: linearizable, Faults: b.faults, Lasts: brokenLasts, Seed: seed + uint64(n), Load: load, Evidence: t.TempDir()}
		row := Run(t, c, s)
		for _, p := range c.All() {
			p.Kill()
		}
		if row.Verdict != Passed {
			return fmt.Sprintf("round %d of %d operations: %s", n+1, row.Operations, row.Verdict)
		}
	}
	t.Errorf("%s: not detected in %d rounds", b.name, brokenRounds)
	return ""
}

// Sessions expire during a load, and writes in expired sessions are rejected.
func TestDedupIDsExpire(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, Setup{Reads: linearizable}.Options())
	profile := shortLoad()
	profile.Only = []string{"deduplication"}
	l := workload.New(profile, linearizable, "")
	t.Cleanup(l.Stop)
	l.Start(seed, targets(c, profile))
	harness.Eventually(t, "expired sessions", func() error {
		expired := l.History().Only(func(o history.Op) bool { return o.Kind == history.Repeat && o.Result == history.Failed })
		if len(expired) < 3 {
			return fmt.Errorf("%d of %d operations", len(expired), len(l.History()))
		}
		return nil
	})
	l.Stop()
	l.ReadAll(t)
	if f := l.Check(); f != nil {
		t.Errorf("Check: got %+v, want no finding", f)
	}
}
