package livepage

// A position is the leader's log index at some time.
type position struct {
	at    int64
	index uint64
}

// progress holds the leader's positions at the last two samples, oldest first.
type progress [2]position

// measureLag sets the log's rate in cur, and each follower's lag to the difference between its index and the
// leader's. A follower's own figure would omit the entries that are still on their way to it.
func (p *progress) measureLag(cur *state) {
	leader := cur.node(cur.Leader)
	if leader.Applied == 0 {
		return
	}
	for i, n := range cur.Nodes {
		if n.Name != leader.Name {
			cur.Nodes[i].Lag = leader.Applied - min(leader.Applied, n.Applied)
		}
	}

	now := position{leader.answeredAt, leader.Applied}
	if cur.Sample != nil {
		*p = progress{p[1], now}
	}
	if base := p[0]; base.index > 0 && now.at > base.at && now.index >= base.index {
		cur.LogRate = 1000 * float64(now.index-base.index) / float64(now.at-base.at)
	}
}
