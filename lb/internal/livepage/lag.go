package livepage

// A position is the leader's log index at some time.
type position struct {
	at    int64
	index uint64
}

// progress holds the leader's positions at the last two samples, oldest first.
type progress [2]position

// measureLag sets the log's rate in cur, and raises each follower's lag to what its index shows.
//
// A follower's own figure omits the entries that are still on their way to it. Subtracting its index from
// the leader's would count the age of its report as lag, so we allow for what the leader has applied since.
func (p *progress) measureLag(cur *state) {
	leader := cur.node(cur.Leader)
	if leader.Applied == 0 {
		return
	}
	now := position{leader.answeredAt, leader.Applied}
	if cur.Sample != nil {
		*p = progress{p[1], now}
	}

	base := p[0]
	if base.index == 0 || now.at <= base.at || now.index < base.index {
		return
	}
	perMilli := float64(now.index-base.index) / float64(now.at-base.at)
	cur.LogRate = 1000 * perMilli

	for i, n := range cur.Nodes {
		leaderThen := float64(now.index) - perMilli*float64(max(0, now.at-n.answeredAt))
		if lag := leaderThen - float64(n.Applied); n.Applied > 0 && lag > float64(n.Lag) {
			cur.Nodes[i].Lag = uint64(lag)
		}
	}
}
