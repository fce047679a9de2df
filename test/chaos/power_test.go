package chaos

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

// The fault power has a test of its own, because it needs FUSE. Package test/power cuts at chosen moments.
func TestPowerCutRound(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	s := Setup{Reads: linearizable, Faults: named(t, "power"), Store: "wal", Lasts: 2 * time.Second, Seed: seed}
	if row := run(t, harness.Start(t, s.Options()), s); row.Verdict != Passed {
		t.Errorf("round: got %+v, want a pass", row)
	}
}
