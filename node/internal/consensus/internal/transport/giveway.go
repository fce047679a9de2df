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

// raft keeps a leader for as long as its heartbeats get through, even if it commits nothing. So a leader
// steps aside if it holds up the commits itself, and a majority without it is ready to continue. It then
// sends nothing until the next term, and the others replace it as they would a silent leader.
//
// A commit needs the leader's disk (awaitDurable) and its links (checkLinks). The time since the last
// commit alone decides nothing, because one append may need a minute on a slow link.

// givingWay is a leader's decision to step aside.
type givingWay struct {
	term  uint64
	since time.Time
	cause error
}

// giveWay makes this node step aside in a term, unless it does so already.
func (t *Transport) giveWay(term uint64, cause error) {
	if t.CheckGivingWay() == nil {
		t.givingWay.Store(&givingWay{term, clock.Now(), cause})
	}
}

// CheckGivingWay returns the cause while this node steps aside: it must keep quiet, and stay out of
// elections, which it would win with its longer log. That ends with the next term. Once the node has
// stepped down, it also ends after Config.GiveWayFor, because the others may have failed, and then
// they need this node.
func (t *Transport) CheckGivingWay() error {
	g := t.givingWay.Load()
	if g == nil {
		return nil
	}
	r := t.cfg.Raft()
	if r.CurrentTerm() != g.term || (r.State() != raft.Leader && time.Since(g.since) >= t.cfg.GiveWayFor) {
		return nil
	}
	return g.cause
}

// countVoters returns for how many voters matches returns true, and how many voters are a majority.
func (t *Transport) countVoters(matches func(raft.ServerID) bool) (count, majority int) {
	voters := 0
	for _, s := range t.cfg.Raft().GetConfiguration().Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if matches(s.ID) {
			count++
		}
	}
	return count, membership.Majority(voters)
}

// awaitDurable blocks until this leader's disk has the entries that a peer has acknowledged. That
// wait shows by how much the peer's disk is faster. If a majority is faster by the disk timeout,
// another leader would help, and awaitDurable calls Config.OnSlowerThanMajority.
//
// The entries may first wait here behind an earlier write. If both disks are equally slow, that takes
// at most as long as the peer has needed since the request was sent, so that time does not count.
func (t *Transport) awaitDurable(peer raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, sent time.Time, cancel <-chan struct{}) error {
	if len(req.Entries) == 0 || t.cfg.DiskTimeout == 0 {
		return t.cfg.Log.AwaitDurable(req, resp, cancel)
	}
	began := clock.Now()
	// raft may reuse req before the timer runs.
	term := req.Term
	overdue := time.AfterFunc(began.Sub(sent)+t.cfg.DiskTimeout, func() { t.noteFaster(peer, term, began) }) // the write may never complete
	err := t.cfg.Log.AwaitDurable(req, resp, cancel)
	if !overdue.Stop() && err == nil { // the end of the slow write has raised the limit again
		t.noteFaster(peer, term, began)
	}
	return err
}

// noteFaster notes that this leader's disk is late with entries that a peer has had since began.
func (t *Transport) noteFaster(peer raft.ServerID, term uint64, began time.Time) {
	t.fasterAt.Store(peer, clock.Now())
	faster, majority := t.countVoters(func(id raft.ServerID) bool {
		at, wasFaster := t.fasterAt.Load(id)
		return wasFaster && at.(time.Time).After(began)
	})
	if faster < majority {
		return
	}
	if cause := t.cfg.OnSlowerThanMajority(); cause != nil {
		t.giveWay(term, cause)
	}
}

// ErrEntriesLost is the cause for which a leader steps aside if only its heartbeats reach the others.
var ErrEntriesLost = errors.New("its heartbeats are getting through but its entries are not: check the MTU and the firewall between the hosts")

// checkLinks steps aside if a majority of the other voters responds to this leader, but too few of them
// get its entries for a commit.
func (t *Transport) checkLinks(term uint64) {
	var blocked []string
	responding, majority := t.countVoters(func(id raft.ServerID) bool {
		responds := time.Since(t.cfg.PeerProgress.LastAck(id, term)) < t.cfg.HeartbeatTimeout
		if responds && t.losses.isBlocked(id, term, t.cfg.HeartbeatTimeout) {
			blocked = append(blocked, t.cfg.MemberName(id))
		}
		return responds
	})
	canCommit := responding-len(blocked)+1 >= majority
	if responding >= majority && !canCommit {
		slices.Sort(blocked)
		t.giveWay(term, fmt.Errorf("the leader of term %d cannot replicate to %v: %w", term, blocked, ErrEntriesLost))
	}
}
