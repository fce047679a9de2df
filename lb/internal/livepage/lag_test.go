package livepage

import "testing"

func TestLagAllowsForAgeOfReport(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		follower node
		want     uint64
	}{
		"current":           {node{answeredAt: 2000, Applied: 2000}, 0},
		"old report":        {node{answeredAt: 1700, Applied: 1700}, 0},
		"slow link":         {node{answeredAt: 1700, Applied: 1200}, 500},
		"slow to apply":     {node{answeredAt: 2000, Applied: 1990, Lag: 30}, 30},
		"has never replied": {node{answeredAt: 2000}, 0},
	} {
		// The leader applies one entry per millisecond.
		var p progress
		var cur state
		for _, at := range []int64{1000, 2000} {
			leader := node{Name: "n1", answeredAt: at, Applied: uint64(at)}
			cur = state{Leader: "n1", Nodes: []node{leader, tt.follower}, Sample: new(sample)}
			p.measureLag(&cur)
		}

		if got := cur.Nodes[1].Lag; got != tt.want {
			t.Errorf("%s: lag = %d, want %d", name, got, tt.want)
		}
	}
}
