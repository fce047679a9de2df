package arbiter

import (
	"slices"
	"time"
)

// A Decision is the result of Arbiter.Decide.
type Decision struct {
	Routing
	Nodes []Node

	StandIn    Backend // the replica that receives writes while no leader is reachable, if any
	LastLeader Backend // current or most recent leader

	Probes  []Probe   // to start or keep running
	Recheck time.Time // when the decision may change without news; zero if never
	Notices Notices

	closures     Closures
	leaderLostAt time.Time // when the leader was lost; zero while there is one
}

// Routing says where requests go. Its indexes refer to the Nodes that come with it.
type Routing struct {
	LeaderIndex int    // -1 if there is no leader
	Term        uint64 // highest leader term seen so far
	Cluster     string // ID of the cluster being served

	Readers      []int // indexes of the backends that receive reads
	StaleReaders []int // set if there are no Readers: the most up-to-date nodes that may serve stale reads

	// HoldsWriters is set while new connections should wait for the leader, which would reject their writes.
	HoldsWriters bool

	// ReplacedReason is set if Cluster has been replaced by one that is not its successor. It
	// explains why requests cannot be served and how to fix that.
	ReplacedReason string

	// Doubt is set if there is no leader although a backend claims to be one. It says why, and what to do.
	Doubt string

	LeaderPending bool   // the leader was just elected and has not yet reported that it accepts writes
	LeaderEpoch   uint64 // incremented whenever another backend becomes the leader

	LeaderSince time.Time     // when the current or most recent leader started accepting writes
	LeaderGap   time.Duration // length of the leaderless period before LeaderSince
}

// Leadership is an arbiter's choice of leader; see the corresponding fields of Routing.
type Leadership struct {
	Index   int
	Term    uint64
	Pending bool
}

// Route sets the nodes and their leader, and chooses the readers. old is the previous Decision, or nil.
func (d *Decision) Route(nodes []Node, leader Leadership, old *Decision, now time.Time) {
	d.Nodes, d.LeaderIndex, d.Term, d.LeaderPending = nodes, leader.Index, leader.Term, leader.Pending
	d.closures = Closures{troubles: make(map[Backend]Trouble, len(nodes)), now: now}
	d.setLeaderEpoch(old)
	d.recordTakeover(old, now)

	for i, n := range nodes {
		d.SetTrouble(n.Backend, Trouble{})
		if n.canServeReads() && !n.Drained {
			d.Readers = append(d.Readers, i)
		}
	}
	if len(d.Readers) == 0 {
		d.StaleReaders = findStaleReaders(nodes)
	}
}

// findStaleReaders returns the indexes of the most up-to-date nodes that may serve stale reads. No node is
// ready during an election, and one that was cut off long ago must not start to receive reads then.
func findStaleReaders(nodes []Node) (readers []int) {
	var newest uint64
	for i, n := range nodes {
		switch {
		case !n.MayServeStaleReads(), n.Drained, n.Applied < newest:
		case n.Applied > newest:
			newest = n.Applied
			readers = []int{i}
		default:
			readers = append(readers, i)
		}
	}
	return readers
}

// setLeaderEpoch carries the epoch over from old and increments it if the leader has changed.
// Re-electing the same leader does not count, because it can still answer the requests that it has
// already received.
func (d *Decision) setLeaderEpoch(old *Decision) {
	if old != nil {
		d.LastLeader = old.LastLeader
		d.LeaderEpoch = old.LeaderEpoch
	}
	if be := d.Leader(); be != nil && be != d.LastLeader {
		d.LastLeader = be
		d.LeaderEpoch++
	}
}

// recordTakeover tracks when the leader started accepting writes and how long the cluster had been
// without one.
func (d *Decision) recordTakeover(old *Decision, now time.Time) {
	if old != nil {
		d.LeaderSince = old.LeaderSince
		d.LeaderGap = old.LeaderGap
		d.leaderLostAt = old.leaderLostAt
	}

	acceptsWrites := d.LeaderIndex >= 0 && !d.LeaderPending
	wasLeaderless := !d.leaderLostAt.IsZero()
	switch {
	case !acceptsWrites && !wasLeaderless:
		d.leaderLostAt = now
	case acceptsWrites && wasLeaderless:
		d.LeaderSince = now
		d.LeaderGap = now.Sub(d.leaderLostAt)
		d.leaderLostAt = time.Time{}
	case acceptsWrites && old != nil && d.LeaderEpoch != old.LeaderEpoch:
		d.LeaderSince = now
		d.LeaderGap = 0
	}
}

// Leader returns the backend at LeaderIndex, or nil if there is none.
func (d *Decision) Leader() Backend {
	if d.LeaderIndex < 0 {
		return nil
	}
	return d.Nodes[d.LeaderIndex].Backend
}

// IsStarting reports whether the balancer has neither found a leader nor checked every backend yet.
func (d *Decision) IsStarting() bool {
	return d.LastLeader == nil && slices.ContainsFunc(d.Nodes, Node.IsUnchecked)
}

// Reached reports whether the time t has come. If not, the decision is made again at that time.
func (d *Decision) Reached(t, now time.Time) bool {
	if !now.Before(t) {
		return true
	}
	d.Recheck = Earliest(d.Recheck, t)
	return false
}

// Earliest returns the earlier of two times, of which zero means never.
func Earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}
