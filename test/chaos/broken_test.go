package chaos

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/chaos/workload"
	"github.com/dengine/dengine/test/harness"
)

// A defect is a deliberate bug in the nodes, along with the workloads that must detect it.
type defect struct {
	name       string
	env        string          // environment variable that enables the bug on every node; see faults.go under node/
	faults     []nemesis.Fault // faults that expose the bug
	detectedBy []string
}

// earlyAckEnv makes a leader commit entries that no other node has. If it is then deposed rather
// than killed, as can happen on a busy machine, it exits with a log conflict.
const earlyAckEnv = "DENGINE_FAULT_EARLY_ACK=1"

// nodeDefects returns the general defects. The deduplication workload does not read data, so it can
// only detect nodes that fail to deduplicate.
func nodeDefects(t *testing.T) []defect {
	t.Helper()

	// The locks workload does not write enough to detect these defects.
	all := slices.DeleteFunc(workload.Names(), func(name string) bool { return name == "locks" })
	without := func(workload string) []string {
		return slices.DeleteFunc(slices.Clone(all), func(name string) bool { return name == workload })
	}
	detectsData := without("deduplication")

	// The registers workload rarely notices a write that is applied twice (one round in eight when
	// measured), because it takes another write between the duplicates and a read after them.
	detectsDuplicates := without("registers")
	// In the mirrors workload, a duplicate step just fails its precondition.
	detectsDuplicates = slices.DeleteFunc(detectsDuplicates, func(name string) bool { return name == "mirrors" })

	return []defect{
		{"stale reads", "DENGINE_FAULT_STALE_READS=1", faultsNamed(t, "two-way"), detectsData},
		{"no fsync", "DENGINE_FAULT_LATE_DISK=1", faultsNamed(t, "kill-all"), detectsData},
		{"acknowledged before it is committed", earlyAckEnv, faultsNamed(t, "kill"), detectsData},
		{"deduplication ids are forgotten", "DENGINE_FAULT_NO_DEDUPLICATION=1", faultsNamed(t, "pause"), detectsDuplicates},
	}
}

// transactionDefects returns the defects that the transaction, lock and mirror workloads were
// written to detect. To save time, they are only tested by "make chaos-broken".
func transactionDefects(t *testing.T) []defect {
	t.Helper()
	return []defect{
		{"keys expire by the node's clock", "DENGINE_FAULT_OWN_CLOCK=1", faultsNamed(t, "clock"), []string{"locks"}},
		{"ranges are not checked", "DENGINE_FAULT_SKIP_RANGES=1", faultsNamed(t, "slow"), []string{"routes"}},
		{"expired keys are not reported", "DENGINE_FAULT_SILENT_EXPIRY=1", faultsNamed(t, "slow"), []string{"mirrors"}},
		{"followers resend blindly", "DENGINE_FAULT_BLIND_RESEND=1", faultsNamed(t, "reset"), []string{"txns", "routes"}},
	}
}

const (
	maxDetectionRounds     = 5 // at least one round must detect the defect
	detectionRoundDuration = 4 * time.Second
)

// Together, the workloads must detect every defect. Otherwise a passing round would prove nothing.
func TestChaosRoundsDetectDeliberateBugs(t *testing.T) {
	t.Parallel()
	for _, d := range nodeDefects(t) {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			t.Log(d.runUntilDetected(t, lightLoad()))
		})
	}
}

// Each workload must also detect its defects when run on its own. This takes minutes, so only "make
// chaos-broken" runs it.
func TestEachWorkloadDetectsDeliberateBugs(t *testing.T) {
	if os.Getenv("DENGINE_TEST_CHAOS_BROKEN") == "" {
		t.Skip(`run by "make chaos-broken"`)
	}

	for _, d := range slices.Concat(nodeDefects(t), transactionDefects(t)) {
		for _, name := range d.detectedBy {
			load := workload.DefaultProfile()
			load.Workloads = []string{name}
			t.Run(d.name+"/"+name, func(t *testing.T) { t.Log(d.runUntilDetected(t, load)) })
		}
	}
}

// runUntilDetected runs rounds until one of them detects the defect, and returns that round's
// verdict.
func (d defect) runUntilDetected(t *testing.T, load workload.Profile) string {
	t.Helper()
	for n := range maxDetectionRounds {
		c := harness.Start(t, harness.Options{
			Relays: true, Faults: true, Bank: true, NodeEnv: []string{d.env}, NodeArgs: linearizable.NodeArgs(),
		})
		s := Setup{
			Reads: linearizable, Faults: d.faults, Duration: detectionRoundDuration,
			Seed: seed + uint64(n), Load: load, EvidenceDir: t.TempDir(),
		}
		row := Run(t, c, s)
		for _, p := range c.All() {
			p.Kill()
		}

		if hasLogConflict(c) && d.env != earlyAckEnv {
			t.Errorf("a node exited with a log conflict, which deliberate bug %q does not explain", d.name)
		}
		if row.Verdict != Passed {
			return fmt.Sprintf("round %d of %d operations: %s", n+1, row.Operations, row.Verdict)
		}
	}

	t.Errorf("deliberate bug %q was not detected in %d rounds", d.name, maxDetectionRounds)
	return ""
}

// hasLogConflict reports whether a node has rejected its data directory because of a log conflict.
func hasLogConflict(c *harness.Cluster) bool {
	return slices.ContainsFunc(c.Nodes, func(p *harness.Process) bool {
		return strings.Contains(p.Log(), filepath.Base(p.Dir)+": "+nemesis.LogConflict)
	})
}

// A node with a log conflict refuses to start again, so the round must fail without waiting for it.
func TestChaosRoundFailsIfLogsConflict(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{
		Relays: true, Faults: true, Bank: true, NodeEnv: []string{earlyAckEnv}, NodeArgs: linearizable.NodeArgs(),
	})

	// The first partition usually causes a conflict, which ends the round.
	row := Run(t, c, Setup{
		Reads: linearizable, Faults: faultsNamed(t, "leader-alone"), Duration: 30 * time.Second,
		Seed: seed, Load: lightLoad(), EvidenceDir: t.TempDir(),
	})

	if !hasLogConflict(c) {
		t.Errorf("%d partitions caused no log conflict", row.Faults)
	}
	if row.Verdict == Passed {
		t.Error("the round passed, want it to fail")
	}
}

// The deduplication workload must actually see sessions expire and their writes rejected.
func TestDeduplicationWorkloadExercisesSessionExpiry(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, Setup{Reads: linearizable}.Options())
	profile := lightLoad()
	profile.Workloads = []string{"deduplication"}
	l := workload.New(profile, linearizable, "")
	t.Cleanup(l.Stop)

	l.Start(seed, targets(c, profile))
	harness.Eventually(t, "expired sessions", func() error {
		expired := l.History().Filter(func(o history.Op) bool { return o.Kind == history.Retry && o.Result == history.Failed })
		if len(expired) < 3 {
			return fmt.Errorf("%d of %d operations hit an expired session, want at least 3", len(expired), len(l.History()))
		}
		return nil
	})
	l.Stop()
	l.ReadAll(t)

	if f := l.Check(); f != nil {
		t.Errorf("the checker reported %+v after sessions expired, want no violation", f)
	}
}
