package claims

import (
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// A fakeBackend has an address, but no other facts.
type fakeBackend struct {
	arbiter.Backend
	addr string
}

func (be *fakeBackend) DialAddr() string { return be.addr }

func TestBalancerDetectsThatBackendIsNoLongerPrimary(t *testing.T) {
	t.Parallel()
	be := &fakeBackend{addr: "a"}
	self := func(claim, term uint64, primary bool) arbiter.Node {
		return arbiter.Node{Report: healthcheck.Report{Ready: primary, Primary: primary, Term: term}, Backend: be, Up: primary, Claim: claim}
	}
	other := func(claim, term uint64, primary bool) arbiter.Node {
		report := healthcheck.Report{Ready: true, Primary: primary, Term: term}
		return arbiter.Node{Report: report, Backend: &fakeBackend{addr: "b"}, Up: true, Claim: claim}
	}
	renamed := other(1, 0, true)
	renamed.Backend = &fakeBackend{addr: "a"}

	for name, c := range map[string]struct {
		nodes []arbiter.Node
		want  bool
	}{
		"still the primary":             {[]arbiter.Node{self(1, 0, true), other(0, 0, false)}, false},
		"unresponsive":                  {[]arbiter.Node{self(1, 0, false), other(0, 0, false)}, false},
		"stepped down":                  {[]arbiter.Node{self(0, 0, false), other(0, 0, false)}, true},
		"superseded by a later claim":   {[]arbiter.Node{self(1, 0, false), other(2, 0, true)}, true},
		"hung, but has the later claim": {[]arbiter.Node{self(2, 0, false), other(1, 0, true)}, false},
		"primary under a new name":      {[]arbiter.Node{renamed}, false},
		"removed, and no primary":       {[]arbiter.Node{other(0, 0, false)}, false},
		"removed, and another primary":  {[]arbiter.Node{other(1, 0, true)}, true},
	} {
		d := new(arbiter.Decision)
		d.Route(c.nodes, arbiter.Leadership{Index: arbiter.FindLeader(c.nodes, 0)}, nil, time.Now())
		findFormerPrimaries(d)
		if got := d.Closures().MustClose(be, arbiter.Writing) == arbiter.NotPrimary; got != c.want {
			t.Errorf("%s: closes its writers = %v, want %v", name, got, c.want)
		}
	}
}
