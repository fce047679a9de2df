//go:build race

package chaos

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// All workloads run while leaders are killed and cut off. "make race-short" runs this test, so that CI checks whole
// programs with the race detector, and not only their libraries.
func TestProgramsHaveNoDataRace(t *testing.T) {
	t.Parallel()
	s := Setup{Reads: linearizable, Faults: named(t, "kill", "two-way"), Lasts: 4 * time.Second, Seed: seed, Load: shortLoad(), Evidence: t.TempDir()}
	c := harness.Start(t, s.Options())
	if row := Run(t, c, s); row.Verdict != Passed || row.Faults == 0 { // a data race fails the test when the cluster ends
		t.Errorf("round: got %+v, want a pass with at least one fault", row)
	}
}
