package proxy

import (
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
)

// A write in doubt must only be sent to a leader that deduplicates, even if the View has changed
// since the decision to retry.
func TestRetriedWriteGoesOnlyToLeaderThatDeduplicates(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ canUseSeq, inDoubt, deduplicates, wantLeader bool }{
		{true, false, true, true},
		{true, false, false, true},
		{true, true, true, true},
		{true, true, false, false},
		{false, true, true, false},
	} {
		leader := routing.Node{Report: healthcheck.Report{Deduplicates: tt.deduplicates}, Backend: new(routing.Backend)}
		v := &routing.View{Nodes: []routing.Node{leader}}
		x := exchange{req: request{plan: plan{class: retry.Write, canNumber: tt.canUseSeq}}}
		x.dedup.inDoubt = tt.inDoubt

		if got := x.pickBackend(v) != nil; got != tt.wantLeader {
			t.Errorf("case %+v: write routed to the leader = %v, want %v", tt, got, tt.wantLeader)
		}
		if want := tt.canUseSeq && tt.deduplicates; x.dedup.enabled != want {
			t.Errorf("case %+v: deduplication enabled = %v, want %v", tt, x.dedup.enabled, want)
		}
	}
}
