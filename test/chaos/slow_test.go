package chaos

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

func TestLastingSlowness(t *testing.T) {
	t.Parallel()
	s := Setup{Reads: linearizable, Faults: named(t, "slow-links", "slow-cpu"), Lasts: time.Second, Seed: seed, Load: shortLoad()}

	if row := Run(t, harness.Start(t, s.Options()), s); row.Verdict != Passed || row.Faults < 2 {
		t.Errorf("round: got %+v, want a pass with both faults", row)
	}
}

// The "behind" fault must force a follower to install a snapshot, even with raft-wal.
func TestSnapshotsAreCounted(t *testing.T) {
	t.Parallel()
	s := Setup{Reads: linearizable, Faults: named(t, "behind"), Store: "wal", Lasts: time.Second, Seed: seed}

	if row := run(t, harness.Start(t, s.Options()), s); row.Verdict != Passed || row.Snapshots == 0 {
		t.Errorf("round: got %+v, want a pass with at least one installed snapshot", row)
	}
}
