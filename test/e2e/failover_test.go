package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// skippedFaults lists the "make failover" scenarios that would add no coverage here, because they
// are either baselines or covered elsewhere.
var skippedFaults = []string{
	"none", "million-keys",
	// These are covered by test/matrix.
	"kill-leader", "kill-follower", "kill-bank", "term-leader", "stop-leader", "dead-host", "rolling", "disk-hang",
}

// Inject each "make failover" fault once and check that no request fails and no write is lost or
// duplicated. This test does not check how long recovery takes.
func TestFaultsAreInvisibleToClients(t *testing.T) {
	t.Parallel()
	for _, f := range failover.Faults() {
		if slices.Contains(skippedFaults, f.Name) {
			continue
		}
		t.Run(f.Name, func(t *testing.T) {
			t.Parallel()
			f.Duration, f.Options.Keys = min(f.Duration, 2*time.Second), min(f.Options.Keys, 10_000)

			row := measure(t, f, 1)
			if row.HasErrors() {
				t.Errorf("results during the fault = %+v, want no failed requests, stale reads, lost writes or duplicate writes", row)
			}
			if row.Writes == 0 {
				t.Error("no writes were sent")
			}
			if row.Reads == 0 {
				t.Error("no reads were sent")
			}
		})
	}
}

// Make sure that the benchmark can detect duplicate writes. With deduplication disabled, a write is
// applied twice if the leader dies between applying it and responding.
func TestFailoverBenchmarkDetectsDuplicateWrites(t *testing.T) {
	t.Parallel()
	f, err := failover.Find("mute-leader")
	if err != nil {
		t.Fatal(err)
	}
	f.Options.NodeEnv = []string{"DENGINE_FAULT_NO_DEDUPLICATION=1"}

	row := measure(t, f, 2)
	if row.Duplicated == 0 {
		t.Errorf("the benchmark found no duplicate writes even though deduplication was disabled: %+v", row)
	}
	if row.Lost > 0 {
		t.Errorf("lost writes = %d, want 0", row.Lost)
	}
}

func measure(t *testing.T, f failover.Fault, attempts int) failover.Row {
	t.Helper()
	load := failover.LoadProfile(100, 25)
	if harness.Race { // race builds are slow and would shed load
		load = failover.LoadProfile(50, 20)
	}
	f.Options.LBArgs = append(f.Options.LBArgs, "--hold-timeout", "50s") // elections can be slow on a busy machine
	return failover.Measure(t, failover.Setup{
		Fault:    f,
		Frontend: failover.Frontends()[0],
		Attempts: attempts,
		Load:     load,
		Settle:   200 * time.Millisecond,
	})
}
