package transport

import (
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// A leader can be replaced before its lease has ended: its host may only seem dead, or a voter may
// acknowledge a late message during the election. So every vote says what is left of the leases
// that the voter granted, and the winner is not primary until a majority has none left. That
// majority overlaps the one behind any earlier lease, however many elections and transfers lie in
// between, since no leader changes the voters while it waits.
//
// Nobody waits for a leader that has given up its lease by transferring leadership or answering the
// winner's vote request. A voter that saw the leader exit drops only the lease that it granted
// itself, because a firewall in front of a minority can look the same.

// An Announcement sums up the leader timeouts that this node has received. It is zero if there
// have been none.
type Announcement struct {
	Timeout time.Duration // from the latest message
	End     time.Time     // when all of them will have expired

	// Replaceable is true if the leader may be replaced before End, should its host be dead. The
	// latest message must allow that, and the timeouts of any that didn't must have expired.
	Replaceable bool
}

// A leaseReport is what a vote says about the voter's leases.
type leaseReport struct {
	Leader raft.ServerID `json:"leader"` // the last leader that the voter heard from
	Term   uint64        `json:"term"`
	Left   time.Duration `json:"left"` // of that leader's lease
	// EarlierLeft is what may be left of the leases of the leaders before that one.
	EarlierLeft time.Duration `json:"earlier_left"`
}

// grantedLeases tracks the leases that this node has granted. The zero value is ready to use.
type grantedLeases struct {
	mu        sync.Mutex
	announced Announcement
	firmEnd   time.Time // end of the timeouts that must not be cut short

	holder     leadership // the leader with the highest term
	end        time.Time  // of holder's lease
	earlierEnd time.Time  // of the leases from earlier terms

	released      leadership // see Transport.ReleaseLease
	releasedUntil time.Time
	transferred   leadership // released by the leader itself, and so for all voters
}

// record notes a message from a leader. No deadline moves backwards, because heartbeats can overtake
// appends.
func (g *grantedLeases) record(sender leadership, meta appendMeta) {
	g.mu.Lock()
	defer g.mu.Unlock()

	end := clock.Now().Add(meta.timeout)
	g.announced = Announcement{meta.timeout, clock.Later(g.announced.End, end), meta.mode == modeReplaceable}
	if meta.mode != modeReplaceable {
		g.firmEnd = clock.Later(g.firmEnd, end)
	}

	if sender.term > g.holder.term {
		g.earlierEnd = clock.Later(g.earlierEnd, g.holderEnd())
		g.holder = sender
		g.end = end
	}
	if sender.term < g.holder.term { // raft has yet to store the newer term
		g.earlierEnd = clock.Later(g.earlierEnd, end)
		return
	}

	g.end = clock.Later(g.end, end)
	if meta.mode != modeWaiting {
		g.earlierEnd = time.Time{}
	}
}

// holderEnd returns when the latest leader's lease ends, or the zero time if it was released. g.mu
// must be held.
func (g *grantedLeases) holderEnd() time.Time {
	if g.isReleasedLocked(g.holder) {
		return time.Time{}
	}
	return g.end
}

func (g *grantedLeases) recordTransfer(l leadership) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.transferred = l
}

func (g *grantedLeases) isTransferred(l leadership) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return l == g.transferred && g.isReleasedLocked(l)
}

func (g *grantedLeases) isReleasedLocked(l leadership) bool {
	return l == g.released && clock.Now().Before(g.releasedUntil)
}

func (g *grantedLeases) report() leaseReport {
	g.mu.Lock()
	defer g.mu.Unlock()
	return leaseReport{g.holder.leader, g.holder.term, max(0, time.Until(g.holderEnd())), max(0, time.Until(g.earlierEnd))}
}

// Announced returns the leader timeouts that this node has received.
func (t *Transport) Announced() Announcement {
	g := &t.granted
	g.mu.Lock()
	defer g.mu.Unlock()

	a := g.announced
	a.Replaceable = a.Replaceable && !clock.Now().Before(g.firmEnd)
	return a
}

// ReleaseLease records that the given term's leader is no longer primary, because it has exited or
// is transferring leadership. That only counts for as long as its current lease could last, since a
// transfer can fail and a firewall can look like a crash.
func (t *Transport) ReleaseLease(leader raft.ServerID, term uint64) {
	g := &t.granted
	g.mu.Lock()
	defer g.mu.Unlock()
	g.released = leadership{leader, term}
	g.releasedUntil = clock.Now().Add(t.cfg.HeartbeatTimeout)
}

// reportLeases wraps a vote request so that its response carries a leaseReport. It goes in Peers,
// which raft only uses in protocol versions below 2.
func (t *Transport) reportLeases(rpc raft.RPC) raft.RPC {
	responses := make(chan raft.RPCResponse, 1)
	t.wg.Go(func() {
		select {
		case result := <-responses: // raft is now in the new term, so no older lease can be extended
			if vote, ok := result.Response.(*raft.RequestVoteResponse); ok {
				vote.Peers, _ = json.Marshal(t.granted.report()) // can't fail
			}
			rpc.Respond(result.Response, result.Error)
		case <-t.ctx.Done():
		}
	})
	return raft.RPC{Command: rpc.Command, RespChan: responses}
}

// inheritedLeases holds the leases reported in this node's latest election. The zero value is ready
// to use.
type inheritedLeases struct {
	mu     sync.Mutex
	term   uint64
	quorum int
	voters map[raft.ServerID]voterLeases // those that have reached term
	end    time.Time                     // see Transport.OldLeaseEnd
}

// voterLeases is a leaseReport in terms of the local clock.
type voterLeases struct {
	holder          raft.ServerID
	end, earlierEnd time.Time
}

// recordLeases notes the report of a voter that has reached term, which may be this node. raft must
// not count the vote before that.
func (t *Transport) recordLeases(voter raft.ServerID, term uint64, report leaseReport) {
	if t.granted.isTransferred(leadership{report.Leader, report.Term}) {
		report.Left = 0
	}
	after := func(left time.Duration) time.Time { return clock.Now().Add(min(left, t.cfg.HeartbeatTimeout)) }

	in := &t.inherited
	in.mu.Lock()
	defer in.mu.Unlock()

	if term > in.term {
		in.term = term
		_, in.quorum = t.countVoters(func(raft.ServerID) bool { return true })
		in.voters = make(map[raft.ServerID]voterLeases)
	}
	if _, known := in.voters[voter]; term == in.term && !known {
		in.voters[voter] = voterLeases{report.Leader, after(report.Left), after(report.EarlierLeft)}
		in.end = in.majorityEnd()
	}
}

// majorityEnd returns when a majority of the voters will have no lease left. Once a majority has
// reported, further reports can only bring that forward. in.mu must be held.
func (in *inheritedLeases) majorityEnd() time.Time {
	var ends []time.Time
	for _, v := range in.voters {
		if _, steppedDown := in.voters[v.holder]; steppedDown {
			ends = append(ends, v.earlierEnd)
		} else {
			ends = append(ends, clock.Later(v.end, v.earlierEnd))
		}
	}

	slices.SortFunc(ends, time.Time.Compare)
	return ends[min(in.quorum, len(ends))-1]
}

// OldLeaseEnd returns when the leases of earlier leaders end, given that this node won the election
// for term. Until then, it must not be primary or change the voters.
func (t *Transport) OldLeaseEnd(term uint64) time.Time {
	in := &t.inherited
	in.mu.Lock()
	defer in.mu.Unlock()

	switch {
	case term > in.term: // the only voter sends no vote requests
		return time.Time{}
	case term < in.term: // we no longer know
		return clock.Now().Add(t.cfg.HeartbeatTimeout)
	default:
		return in.end
	}
}
