package chaos

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

func TestClusterSurvivesSlowNetworkAndCPU(t *testing.T) {
	t.Parallel()
	s := Setup{Reads: linearizable, Faults: faultsNamed(t, "slow-links", "slow-cpu"), Duration: time.Second, Seed: seed, Load: lightLoad()}

	row := Run(t, harness.Start(t, s.Options()), s)

	wantPassed(t, row)
	if row.Faults < 2 {
		t.Errorf("injected %d faults, want at least 2", row.Faults)
	}
}

// The "behind" fault must force a follower to install a snapshot.
func TestChaosRoundReportsInstalledSnapshots(t *testing.T) {
	t.Parallel()
	s := Setup{Reads: linearizable, Faults: faultsNamed(t, "behind"), Duration: time.Second, Seed: seed}

	row := runShortRound(t, harness.Start(t, s.Options()), s)

	wantPassed(t, row)
	if row.Snapshots == 0 {
		t.Error("the round reported no installed snapshots, want at least one by the lagging follower")
	}
}
