package failover

import (
	"strings"
	"testing"
	"time"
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
