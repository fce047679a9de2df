package transport

import (
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/hashicorp/raft"
)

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
	overdue := time.AfterFunc(began.Sub(sent)+t.cfg.DiskTimeout, func() { t.noteFaster(peer, term, began) }) // the write may never end
	err := t.cfg.Log.AwaitDurable(req, resp, cancel)
	if !overdue.Stop() && err == nil { // the end of the slow write has raised the limit again
		t.noteFaster(peer, term, began)
	}
	return err
}

// noteFaster notes that this leader's disk is late with entries that a peer has had since began.
func (t *Transport) noteFaster(peer raft.ServerID, term uint64, began time.Time) {
	t.fasterAt.Store(peer, clock.Now())
	voters := 0
	faster := 0
	for _, s := range t.cfg.Raft().GetConfiguration().Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if at, wasFaster := t.fasterAt.Load(s.ID); wasFaster && at.(time.Time).After(began) {
			faster++
		}
	}
	if faster >= membership.Majority(voters) {
		since := clock.Now()
		t.cfg.OnSlowerThanMajority(func() bool { return t.isGivingWay(term, since) })
	}
}

// isGivingWay reports whether a leader that began to give way at since must still keep quiet, and stay
// out of elections. That ends with the next term. Once the node has stepped down, it also ends after
// Config.GiveWayFor, because the faster nodes may have failed, and then the others need this one.
func (t *Transport) isGivingWay(term uint64, since time.Time) bool {
	r := t.cfg.Raft()
	return r.CurrentTerm() == term && (r.State() == raft.Leader || time.Since(since) < t.cfg.GiveWayFor)
}
