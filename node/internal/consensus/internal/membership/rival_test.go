package membership_test

import (
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// A node may know of no leader, and be unable to tell when it last had one.
func TestSilentPredecessorHasResumedOnceItCanElect(t *testing.T) {
	node := func(cluster, name string, fenced bool) membership.Neighbour {
		return membership.Neighbour{
			Self:    membership.Self{Cluster: cluster, Name: name},
			Members: []string{"n1", "n2", "n3"}, Superseded: fenced,
		}
	}
	successor := membership.Viewpoint{Neighbour: node("new", "n3", false), Ancestors: []string{"old"}}

	for name, tt := range map[string]struct {
		others []membership.Neighbour
		want   bool
	}{
		"majority":       {[]membership.Neighbour{node("old", "n1", false), node("old", "n2", false)}, true},
		"minority":       {[]membership.Neighbour{node("old", "n1", false)}, false},
		"one is fenced":  {[]membership.Neighbour{node("old", "n1", false), node("old", "n2", true)}, false},
		"other clusters": {[]membership.Neighbour{node("old", "n1", false), node("stray", "n2", false)}, false},
	} {
		if resumed, _ := successor.ResumedPredecessor(tt.others); (resumed != nil) != tt.want {
			t.Errorf("%s: resumed = %v, want %v", name, resumed != nil, tt.want)
		}
	}
}

func TestUnheardNodes(t *testing.T) {
	node := func(cluster, name string, members ...string) membership.Neighbour {
		return membership.Neighbour{Self: membership.Self{Cluster: cluster, Name: name}, Addr: name + ":9081", Members: members}
	}
	successor := membership.Viewpoint{Neighbour: node("new", "n1", "n1"), Ancestors: []string{"old"}, Abandoned: []string{"n3:9081"}}
	successor.Listed, successor.Future = []string{"n1", "n2"}, []string{"n9"}
	n2, n3 := node("old", "n2", "n1", "n2", "n3"), node("old", "n3", "n1", "n2", "n3")

	for name, tt := range map[string]struct {
		others []membership.Neighbour
		want   []string
	}{
		"all have answered":             {[]membership.Neighbour{n2, n3}, nil},
		"none has":                      {nil, []string{"n2", "n3:9081"}},
		"one was emptied":               {[]membership.Neighbour{node("", "n2"), n3}, nil},
		"one is loading its log":        {[]membership.Neighbour{node("old", "n2"), n3}, []string{"n2"}},
		"a name leads to another node":  {[]membership.Neighbour{node("stray", "x", "x", "y"), n3}, []string{"n2"}},
		"one reports an unknown member": {[]membership.Neighbour{node("old", "n2", "n2", "n4"), n3}, []string{"n4"}},
	} {
		if diff := cmp.Diff(tt.want, successor.Unheard(tt.others), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s: unheard nodes (-want +got):\n%s", name, diff)
		}
	}
}
