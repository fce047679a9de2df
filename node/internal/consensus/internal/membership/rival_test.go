package membership_test

import (
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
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
