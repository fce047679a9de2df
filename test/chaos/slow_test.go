package chaos

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

func TestLastingSlowness(t *testing.T) {
	t.Parallel()
	s := Setup{Reads: linearizable, Faults: named(t, "slow-links", "slow-cpu"), Lasts: time.Second, Seed: seed, Load: shortLoad()}

	row := Run(t, harness.Start(t, s.Options()), s)

	wantPassed(t, row)
	if row.Faults < 2 {
		t.Errorf("injected %d faults, want at least 2", row.Faults)
	}
}

// The "behind" fault must force a follower to install a snapshot, even with raft-wal.
func TestSnapshotsAreCounted(t *testing.T) {
	t.Parallel()
	s := Setup{Reads: linearizable, Faults: named(t, "behind"), Store: "wal", Lasts: time.Second, Seed: seed}

	row := run(t, harness.Start(t, s.Options()), s)

	wantPassed(t, row)
	if row.Snapshots == 0 {
		t.Error("installed snapshots = 0, want at least 1")
	}
}
