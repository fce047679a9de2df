package transport

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/hashicorp/raft"
)

// raft keeps a leader in place as long as its heartbeats get through, even if it cannot commit
// anything. To avoid that, a leader "steps aside" when it is the bottleneck and a majority could
// make progress without it. It stops sending until the next term, and the other nodes replace it as
// they would any unresponsive leader.
//
// The leader can hold up commits through its disk (see awaitDurable) or its network links (see
// checkLinks). We can't simply go by the time since the last commit, because a single append can
// take a minute on a slow link.

// stepAsideState records a leader's decision to step aside.
type stepAsideState struct {
	term  uint64
	since time.Time
	cause error
}

// stepAside makes this node step aside for the given term. It is a no-op if the node is already
// stepping aside.
func (t *Transport) stepAside(term uint64, cause error) {
	if t.CheckSteppingAside() == nil {
		t.steppedAside.Store(&stepAsideState{term, clock.Now(), cause})
	}
}

// CheckSteppingAside returns the reason this node is stepping aside, or nil if it is not. While
// stepping aside, the node must stay silent and keep out of elections, which its longer log would
// let it win.
//
// The node resumes when the term changes. It also resumes after Config.StepAsideTimeout, provided
// that it is no longer the leader, because other nodes may have failed and the cluster may need it.
func (t *Transport) CheckSteppingAside() error {
	s := t.steppedAside.Load()
	if s == nil {
		return nil
	}
	r := t.cfg.Raft()
	if r.CurrentTerm() != s.term || (r.State() != raft.Leader && time.Since(s.since) >= t.cfg.StepAsideTimeout) {
		return nil
	}
	return s.cause
}

// countVoters returns the number of voters that satisfy match, along with the quorum size.
func (t *Transport) countVoters(match func(raft.ServerID) bool) (count, majority int) {
	voters := 0
	for _, s := range t.cfg.Raft().GetConfiguration().Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if match(s.ID) {
			count++
		}
	}
	return count, membership.Majority(voters)
}

// awaitDurable blocks until the entries that peer has acknowledged are also on the leader's disk.
// The length of the wait shows how far our disk lags behind the peer's. If it lags behind a
// majority by DiskTimeout, a different leader would do better, and Config.OnSlowerThanMajority is
// called.
//
// Our write may be queued behind an earlier one. If the two disks are equally slow, that delay is
// at most the time the peer took to respond, so we allow that much on top of DiskTimeout.
func (t *Transport) awaitDurable(
	peer raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
	sent time.Time, cancel <-chan struct{},
) error {
	if len(req.Entries) == 0 || t.cfg.DiskTimeout == 0 {
		return t.cfg.RaftLog.AwaitDurable(req, resp, cancel)
	}

	start := clock.Now()
	// Copy the term, since raft may reuse req before the timer fires.
	term := req.Term
	// Use a timer because the write may never complete.
	overdue := time.AfterFunc(start.Sub(sent)+t.cfg.DiskTimeout, func() { t.recordFasterPeer(peer, term, start) })

	err := t.cfg.RaftLog.AwaitDurable(req, resp, cancel)
	if !overdue.Stop() && err == nil {
		// Completing a slow write raises storage.DiskWatch's adaptive limit, undoing any reset that
		// the timer triggered, so report the peer again.
		t.recordFasterPeer(peer, term, start)
	}
	return err
}

// recordFasterPeer records that peer's disk is faster than ours: it had stored a batch of entries
// by start, and our write is overdue. Once a majority is faster, Config.OnSlowerThanMajority
// decides whether to step aside.
func (t *Transport) recordFasterPeer(peer raft.ServerID, term uint64, start time.Time) {
	t.fasterAt.Store(peer, clock.Now())
	faster, majority := t.countVoters(func(id raft.ServerID) bool {
		at, ok := t.fasterAt.Load(id)
		return ok && at.(time.Time).After(start)
	})
	if faster < majority {
		return
	}

	if cause := t.cfg.OnSlowerThanMajority(); cause != nil {
		t.stepAside(term, cause)
	}
}

// ErrEntriesLost is the reason for stepping aside when the leader's heartbeats reach its followers
// but its entries do not.
var ErrEntriesLost = errors.New(
	"its heartbeats are getting through but its entries are not: check the MTU and the firewall between the hosts")

// checkLinks steps aside if the voters that are responding to this leader could form a quorum
// without it, but too few of them are receiving its entries for it to commit.
func (t *Transport) checkLinks(term uint64) {
	var blocked []string
	responding, majority := t.countVoters(func(id raft.ServerID) bool {
		responsive := time.Since(t.cfg.PeerProgress.LastAck(id, term)) < t.cfg.HeartbeatTimeout
		if responsive && t.losses.isBlocked(id, term, t.cfg.HeartbeatTimeout) {
			blocked = append(blocked, t.cfg.MemberName(id))
		}
		return responsive
	})

	canCommit := responding-len(blocked)+1 >= majority
	if responding >= majority && !canCommit {
		slices.Sort(blocked)
		t.stepAside(term, fmt.Errorf("the leader of term %d cannot replicate to %v: %w", term, blocked, ErrEntriesLost))
	}
}
