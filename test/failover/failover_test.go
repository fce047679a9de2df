package failover

import (
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// A refused or accepted connection would tell the followers more than a dead host does.
func TestDeadHostAnswersNoSYN(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true})
	fault, err := Find("dead-host")
	if err != nil {
		t.Fatal(err)
	}
	leader := fault.Victim(c)
	fault.Inject(c, leader)

	for _, addr := range []string{leader.Advertised.Raft, leader.Advertised.HTTP, leader.Advertised.Health} {
		if _, err := net.DialTimeout("tcp", addr, 300*time.Millisecond); !os.IsTimeout(err) {
			t.Errorf("connecting to %s: got %v, want a timeout", addr, err)
		}
	}
	fault.Heal(c, leader)
}

func TestStallsThatExceedLimitAreReported(t *testing.T) {
	t.Parallel()
	r := Row{StallP50: 50, StallMax: 120}
	r.CheckLimits(Limit{P50: 40 * time.Millisecond, Max: 200 * time.Millisecond}, nil)
	if len(r.Exceeded) != 1 || !strings.Contains(r.Exceeded[0], "p50") {
		t.Errorf("a high median stall exceeded the limits %q, want only the p50 limit", r.Exceeded)
	}

	r = Row{StallMax: 120}
	r.CheckLimits(Limit{AboveControl: 50 * time.Millisecond}, &Row{StallMax: 60})
	if len(r.Exceeded) != 1 {
		t.Errorf("a stall 60 ms above the baseline exceeded the limits %q, want only the 50 ms limit", r.Exceeded)
	}

	r = Row{StallMax: 120}
	r.CheckLimits(Limit{AboveControl: 50 * time.Millisecond}, &Row{StallMax: 80})
	if len(r.Exceeded) != 0 {
		t.Errorf("a stall 40 ms above the baseline exceeded the limits %q, want none (50 ms is allowed)", r.Exceeded)
	}
}

func TestReportShowsDiskLatencyDuringLongestStall(t *testing.T) {
	t.Parallel()
	now := time.Now()
	between := func(from, to time.Duration) span {
		return span{now.Add(from * time.Millisecond), now.Add(to * time.Millisecond)}
	}
	probe := diskProbe{syncs: []span{between(0, 900), between(990, 1270), between(1290, 1291), between(1400, 2000)}}
	attempts := []attempt{
		{stall: 300 * time.Millisecond, sync: probe.longest(between(1000, 1300))},
		{stall: 20 * time.Millisecond, sync: time.Second},
	}

	var out strings.Builder
	if err := WriteTable(&out, []Row{newRow(Setup{}, attempts, loadgen.Stats{}, nil)}); err != nil {
		t.Fatal(err)
	}

	if want := "| 300 ms | 280 ms |"; !strings.Contains(out.String(), want) {
		t.Errorf("table does not contain %q:\n%s", want, out.String())
	}
}
