package chaos

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

// The power fault is tested separately because it requires FUSE. See test/powerloss for cuts at
// specific file operations.
func TestClusterSurvivesPowerCuts(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)

	s := Setup{Reads: linearizable, Faults: faultsNamed(t, "power"), Duration: 2 * time.Second, Seed: seed}
	wantPassed(t, runShortRound(t, harness.Start(t, s.Options()), s))
}
