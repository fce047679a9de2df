package livepage

import "testing"

func TestLagIsDifferenceBetweenIndexes(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		follower node
		want     uint64
	}{
		"current":        {node{answeredAt: 2000, Applied: 2000}, 0},
		"newer report":   {node{answeredAt: 2010, Applied: 2010}, 0},
		"slow link":      {node{answeredAt: 1700, Applied: 1400}, 600},
		"knows of later": {node{answeredAt: 2000, Applied: 1990, Lag: 30}, 10},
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
		if cur.LogRate != 1000 {
			t.Errorf("%s: log rate = %v, want 1000", name, cur.LogRate)
		}
	}
}
