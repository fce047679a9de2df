package main

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/failover"
)

func TestOverloadReportShowsResultsAndExceededLimits(t *testing.T) {
	t.Parallel()
	overload := failover.Overload{Loops: 30, Duration: 10 * time.Minute}
	idle := failover.OverloadResult{
		Cluster: "idle", Elections: 1, Flaps: 2, Cores: 0.02, ReferenceCores: 0.1,
		Causes: []string{"n2: no heartbeat from the leader"},
	}
	active := failover.OverloadResult{Cluster: "100 writes/s", Writes: 60000, Stall: 1234 * time.Millisecond}

	var out strings.Builder
	if err := report(&out, overload, []failover.OverloadResult{idle, active}); err != nil {
		t.Errorf("report() returned an error although all results were within their limits: %v", err)
	}
	for _, want := range []string{
		"| idle | 1 | 2 | 2.0 %, or 0.20 of that at 100 writes/s |",
		"| 100 writes/s | 0 | 0 |  | 1.234s | 0, with 60000 writes |",
		"idle: n2: no heartbeat from the leader",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("report = %q, want it to contain %q", out.String(), want)
		}
	}

	unready := failover.OverloadResult{Cluster: "idle", NotReady: []string{"no leader is known"}}
	err := report(&out, overload, []failover.OverloadResult{unready})
	if err == nil || !strings.Contains(err.Error(), "no leader is known") {
		t.Errorf("report() for a cluster that was not ready = %v, want an error quoting the /readyz response", err)
	}

	active.Elections, idle.Cores = 2, 0.05
	err = report(&out, overload, []failover.OverloadResult{idle, active})
	if err == nil {
		t.Fatal("report() succeeded although results exceeded their limits, want an error")
	}
	for _, want := range []string{"100 writes/s: 2 elections", "0.50 of the CPU time"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("report error = %q, want it to contain %q", err, want)
		}
	}
}
