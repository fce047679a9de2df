package proxy

import (
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/routing"
)

// A write in doubt must only be sent to a leader that deduplicates, even if the View has changed
// since the decision to retry.
func TestPickLeader(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ mayHaveNumber, isInDoubt, keepsNumbers, wantsLeader bool }{
		{true, false, true, true},
		{true, false, false, true},
		{true, true, true, true},
		{true, true, false, false},
		{false, true, true, false},
	} {
		leader := routing.Node{Report: healthcheck.Report{Deduplicates: c.keepsNumbers}, Backend: new(routing.Backend)}
		v := &routing.View{Nodes: []routing.Node{leader}}
		x := exchange{settings: new(Settings)}
		if c.mayHaveNumber {
			x.api = policy.APIWrite
		}
		x.numbering.isInDoubt = c.isInDoubt

		if got := x.pickBackend(v) != nil; got != c.wantsLeader {
			t.Errorf("%+v: got the leader = %v, want %v", c, got, c.wantsLeader)
		}
		if want := c.mayHaveNumber && c.keepsNumbers; x.numbering.isWanted != want {
			t.Errorf("%+v: gets a number = %v, want %v", c, x.numbering.isWanted, want)
		}
	}
}
