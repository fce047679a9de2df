package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// shownElsewhere are faults of "make failover" that show nothing new here: controls, and faults that another fault or
// test includes.
var shownElsewhere = []string{
	"none", "million-keys",
	"kill-leader",   // mute-leader
	"kill-follower", // restart-leader, majority-returns
	"term-leader",   // rolling
	"dead-host",     // cut-leader
	"disk-hang",     // TestLeaderWithHungDiskUnderLoad
}

// TestFaults causes each fault of "make failover" once. No request may fail, and no write may be lost or executed twice.
// The length of the interruption does not matter here.
func TestFaults(t *testing.T) {
	t.Parallel()
	for _, f := range failover.Faults() {
		if slices.Contains(shownElsewhere, f.Name) {
			continue
		}
		t.Run(f.Name, func(t *testing.T) {
			t.Parallel()
			f.Lasts, f.Needs.Keys = min(f.Lasts, 2*time.Second), min(f.Needs.Keys, 10_000)
			row := measure(t, f, 1)
			if row.Bad() {
				t.Errorf("measure: got %+v, want a row that is not bad", row)
			}
			if row.Writes == 0 || row.Reads == 0 {
				t.Errorf("too few requests: got %+v, want some writes and some reads", row)
			}
		})
	}
}

// Without deduplication ids, a repeated write is executed again. The benchmark must report this. Otherwise, it would not
// report a write that is executed twice in spite of its deduplication id.
func TestFaultsSeeDoubledWrites(t *testing.T) {
	t.Parallel()
	f, err := failover.Find("mute-leader")
	if err != nil {
		t.Fatal(err)
	}
	f.Needs.NodeEnv = []string{"DENGINE_FAULT_NO_DEDUPLICATION=1"}
	if row := measure(t, f, 2); row.Doubled == 0 || row.Lost > 0 {
		t.Errorf("the leader applied writes and died before it responded, and no deduplication id prevented a second execution: %+v", row)
	}
}

func measure(t *testing.T, f failover.Fault, attempts int) failover.Row {
	t.Helper()
	load := failover.Clients(100, 25)
	if harness.Race { // slow programs reject requests beyond their capacity
		load = failover.Clients(50, 20)
	}
	f.Needs.LBArgs = append(f.Needs.LBArgs, "--hold-timeout", "50s") // an election may take long on a busy machine
	return failover.Measure(t, failover.Setup{Fault: f, Front: failover.Fronts()[0], Attempts: attempts, Load: load, Settle: 200 * time.Millisecond})
}
