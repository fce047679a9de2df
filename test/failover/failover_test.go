package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/load"
)

func TestCompare(t *testing.T) {
	t.Parallel()
	r := Row{StallP50: 50, StallMax: 120}
	r.Compare(Limit{P50: 40 * time.Millisecond, Max: 200 * time.Millisecond}, nil)
	if len(r.Over) != 1 || !strings.Contains(r.Over[0], "p50") {
		t.Errorf("Compare with a median over its limit: got %q, want one excess, of p50", r.Over)
	}
	r = Row{StallMax: 120}
	r.Compare(Limit{AboveControl: 50 * time.Millisecond}, &Row{StallMax: 60})
	if len(r.Over) != 1 {
		t.Errorf("Compare with 60 ms above the control: got %q, want one excess", r.Over)
	}
	r = Row{StallMax: 120}
	r.Compare(Limit{AboveControl: 50 * time.Millisecond}, &Row{StallMax: 80})
	if len(r.Over) != 0 {
		t.Errorf("Compare with 40 ms above the control: got %q, want no excess", r.Over)
	}
}

// The table has the longest sync that overlaps the longest stall.
func TestSyncBesideAStall(t *testing.T) {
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
	if err := WriteTable(&out, []Row{newRow(Setup{}, attempts, load.Figures{}, nil)}); err != nil {
		t.Fatal(err)
	}
	if want := "| 300 ms | 280 ms |"; !strings.Contains(out.String(), want) {
		t.Errorf("got\n%s\nwant the cells %q", out.String(), want)
	}
}
