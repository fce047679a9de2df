package chaos

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

// The power fault is tested separately because it requires FUSE. See test/power for cuts at
// specific file operations.
func TestPowerCutRound(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)

	s := Setup{Reads: linearizable, Faults: named(t, "power"), Store: "wal", Lasts: 2 * time.Second, Seed: seed}
	wantPassed(t, run(t, harness.Start(t, s.Options()), s))
}
