//go:build race

package chaos

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// This test runs all workloads while leaders are killed and partitioned. It is part of "make
// race-short", so that CI runs the complete binaries under the race detector and not just their
// libraries.
func TestProgramsHaveNoDataRace(t *testing.T) {
	t.Parallel()
	s := Setup{
		Reads: linearizable, Faults: faultsNamed(t, "kill", "two-way"), Duration: 4 * time.Second,
		Seed: seed, Load: lightLoad(), EvidenceDir: t.TempDir(),
	}
	c := harness.Start(t, s.Options())

	// The harness reports any data race when the cluster shuts down.
	row := Run(t, c, s)

	wantPassed(t, row)
	if row.Faults == 0 {
		t.Error("no faults were injected, want at least one")
	}
}
