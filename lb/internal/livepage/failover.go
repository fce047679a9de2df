package livepage

// settleMillis is how long after a takeover requests still count towards the failover. Those that
// were held complete within this time.
const settleMillis = 1000

// minStartupOutageMillis is how long finding the first leader must take to count as an outage, unless
// requests were lost.
const minStartupOutageMillis = 2000

// A failover is a period without a leader and its effect on requests. It keeps its own totals,
// because it can be older or longer than the history of samples.
type failover struct {
	From  string  `json:"from"`  // the previous leader; empty if there has been none since the balancer started
	Node  string  `json:"node"`  // the new leader; empty while there is none
	Start int64   `json:"start"` // when the leader was lost, or else when the balancer noticed
	End   int64   `json:"end"`   // when Node took over
	Gap   float64 `json:"gap"`   // time without a leader, once there is a new one

	// If the leader fell silent at an unknown time, LastSeen is when it last answered a check. Gap is then
	// only a lower bound, and MaxGap is the upper one. Otherwise both are zero.
	LastSeen int64   `json:"last_seen"`
	MaxGap   float64 `json:"max_gap"`

	Settled    bool `json:"settled"`    // the totals are final
	Unobserved bool `json:"unobserved"` // the balancer was stalled, so the times and totals are incomplete

	Operations   uint64  `json:"operations"`
	Errors       uint64  `json:"errors"`
	Refused      uint64  `json:"refused"`
	Abandoned    uint64  `json:"abandoned"`
	Held         uint64  `json:"held"`
	Replays      uint64  `json:"replays"`
	SlowestWrite float64 `json:"slowest_write"`
	LastLoss     int64   `json:"last_loss"` // end of the latest sample with errors or abandoned attempts
}

// nextFailover returns the current or most recent failover as of cur, or nil if there has been none.
// lastLeader is the most recent leader before cur.
func nextFailover(prev, cur state, lastLeader string) *failover {
	tookOver := cur.Since != prev.Since
	wasLeaderless := prev.Failover != nil && prev.Failover.Node == ""

	var f failover
	switch {
	case cur.Leader != "" && lastLeader == "" && !prev.Failover.wasOutage(cur.Since):
		return nil // finding the first leader is not a failover
	case !wasLeaderless && (cur.Leader == "" || tookOver):
		f = startFailover(cur, lastLeader)
	case prev.Failover == nil || prev.Failover.Settled:
		return prev.Failover
	default:
		f = *prev.Failover
	}

	if f.Node == "" && cur.Leader != "" {
		// cur.Gap is more precise, but covers only the last part if a leader came and went unseen.
		f.Node = cur.Leader
		f.End = cur.Since
		f.Gap = max(cur.Gap, float64(f.End-f.Start))
		if f.LastSeen > 0 {
			f.MaxGap = max(f.Gap, float64(f.End-f.LastSeen))
		}
	}
	f.Unobserved = f.Unobserved || cur.followsStall
	if cur.Sample != nil {
		f.add(cur.Sample)
	}
	return &f
}

// wasOutage reports whether the wait for the first leader, which ended at end, is worth keeping. f may be nil.
func (f *failover) wasOutage(end int64) bool {
	return f != nil && (end-f.Start >= minStartupOutageMillis || f.LastLoss > 0)
}

// startFailover returns the failover that begins with the loss of the named leader. The balancer notices a
// crash immediately, but often learns that a leader is frozen or cut off only from the election.
func startFailover(cur state, leader string) failover {
	f := failover{From: leader, Start: cur.At}
	switch n, fault := cur.node(leader), cur.fault(leader); {
	case fault.silences() && !fault.Since.IsZero():
		f.Start = fault.Since.UnixMilli()
	case n.isSilent:
		f.LastSeen = n.answeredAt
	}
	return f
}

// add includes a sample in the totals.
func (f *failover) add(s *sample) {
	f.Operations += s.Reads + s.Writes
	f.Errors += s.Errors
	f.Refused += s.Refused
	f.Abandoned += s.Abandoned
	f.Held += s.Held
	f.Replays += s.Replays
	f.SlowestWrite = max(f.SlowestWrite, s.SlowestWrite)

	if s.Errors > 0 || s.Abandoned > 0 {
		f.LastLoss = s.At
	}
	f.Settled = f.Node != "" && s.At >= f.End+settleMillis
}
