package lb

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/lb/internal/routing"
)

func TestLeaderlessWarningFitsKindOfCheck(t *testing.T) {
	t.Parallel()
	for want, v := range map[string]routing.View{
		"check primary-path and any primary-match or health-header": {},
		"check primary-send and primary-match":                      {SendsText: true},
		"run REPLICAOF":                                             {SendsText: true, Doubt: "run REPLICAOF"},
	} {
		v.Nodes, v.LeaderIndex = []routing.Node{{Up: true}}, -1
		if got := leaderlessWarning(&v); !strings.HasSuffix(got, want) {
			t.Errorf("warning = %q, want it to end with %q", got, want)
		}
	}
}
