package client_test

import (
	"os"
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// inVirtualTime is like synctest.Test, but uses one CPU if the race detector is enabled. In Go 1.26,
// a bubble's timers share a race context, so the detector crashes if two of them fire at once. The
// calling test must not be parallel.
func inVirtualTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if harness.Race {
		previous := runtime.GOMAXPROCS(1)
		defer runtime.GOMAXPROCS(previous)
	}
	synctest.Test(t, test)
}
