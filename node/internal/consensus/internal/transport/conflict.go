package transport

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"

	"github.com/hashicorp/raft"
)

// If a majority starts from older copies of its directories, and no member notices, the cluster begins
// a second history. A node that has the first one must not follow it: the node would keep its own
// state, and apply the entries of the other history to it.
//
// This file finds proof of a second history in a leader's message. Each proof is a violation of a
// property in figure 3 of the Raft paper, so no correct cluster produces one:
//
//   - Leader Completeness: a leader of this node's term, or of a later one, has all entries that are
//     committed here.
//   - Log Matching: entries with the same index and term are equal. Both histories may have had an
//     election for the same term, so the terms alone do not show every conflict.
//
// Log entries that the snapshot covers do not count as committed. While raft installs a snapshot, the
// log still has entries that never were.
//
// A conflict does not show which side is wrong. A leader whose VM was reverted to a memory snapshot
// reuses indexes, so it conflicts with every healthy follower. A node therefore stops only if the leader
// has committed the conflicting entry, which puts a majority on the leader's side. Otherwise the node
// rejects that leader for the rest of its term, and the healthy nodes elect another one.

// ErrConflict means that this node and a leader have logs of different histories.
var ErrConflict = errors.New("the log conflicts with the leader's")

// errStaleLeader replaces ErrConflict while the leader has not committed the conflicting entry.
var errStaleLeader = errors.New("ignoring this leader until a majority accepts its history")

// isIgnored reports whether a peer has responded with errStaleLeader.
func isIgnored(err error) bool {
	return err != nil && strings.HasPrefix(err.Error(), refusalPrefix+errStaleLeader.Error())
}

// entryID identifies a log entry within one history.
type entryID struct{ index, term uint64 }

// canShareLog reports whether one log can have both entries. The terms in a log never decrease.
func (e entryID) canShareLog(other entryID) bool {
	switch {
	case e.index < other.index:
		return e.term <= other.term
	case e.index > other.index:
		return e.term >= other.term
	}
	return e.term == other.term
}

// findConflict returns an error that wraps ErrConflict if the leader of a term cannot have both the
// entry theirs and the entries that are committed here.
func (p localState) findConflict(leaderTerm uint64, theirs entryID) error {
	if leaderTerm < p.term || theirs.index == 0 { // a deposed leader may lack committed entries
		return nil
	}
	ours := p.snapshot
	if theirs.index > p.snapshot.index && theirs.index <= p.commit {
		var here raft.Log
		if p.log.GetLog(theirs.index, &here) == nil {
			ours = entryID{here.Index, here.Term}
		}
	}
	if ours.canShareLog(theirs) {
		return nil
	}
	return fmt.Errorf("%w: entry %d is committed here with term %d, but the leader of term %d has entry %d with term %d",
		ErrConflict, ours.index, ours.term, leaderTerm, theirs.index, theirs.term)
}

// checkHistory returns an error that wraps ErrConflict or errStaleLeader if an append belongs to
// another history.
func (p localState) checkHistory(req *raft.AppendEntriesRequest) error {
	if req.Term < p.term { // raft rejects the append, and its response deposes the sender
		return nil
	}
	index, err := p.findAppendConflict(req)
	switch {
	case err != nil && index > req.LeaderCommitIndex:
		return fmt.Errorf("%w: %s", errStaleLeader, err.Error()) // must not wrap ErrConflict
	case err == nil && p.staleLeader == (leadership{raft.ServerID(req.ID), req.Term}):
		return errStaleLeader
	}
	return err
}

// findAppendConflict returns the index of the first entry that an append has from another history, and an
// error that wraps ErrConflict. The error is nil if there is no such entry.
func (p localState) findAppendConflict(req *raft.AppendEntriesRequest) (uint64, error) {
	previous := entryID{req.PrevLogEntry, req.PrevLogTerm}
	if err := p.findConflict(req.Term, previous); err != nil {
		return previous.index, err
	}
	if theirs := extrasOf(req).previous; len(theirs) > 0 {
		here := findEntry(p.log, previous)
		if here != nil && !bytes.Equal(digest(here), theirs) {
			return previous.index, differentEntries(previous)
		}
	}
	for _, e := range req.Entries {
		id := entryID{e.Index, e.Term}
		if err := p.findConflict(req.Term, id); err != nil {
			return e.Index, err
		}
		if e.Index > p.last {
			break
		}
		here := findEntry(p.log, id)
		if here != nil && (here.Type != e.Type || !bytes.Equal(here.Data, e.Data)) {
			return e.Index, differentEntries(id)
		}
	}
	return 0, nil
}

func differentEntries(id entryID) error {
	return fmt.Errorf("%w: both have entry %d in term %d, but its contents differ", ErrConflict, id.index, id.term)
}

// entryReader reads log entries.
type entryReader interface {
	GetLog(index uint64, l *raft.Log) error
}

// findEntry returns the entry with an index and a term, or nil if the log does not have it.
func findEntry(log entryReader, id entryID) *raft.Log {
	e := new(raft.Log)
	if id.index == 0 || log.GetLog(id.index, e) != nil || e.Term != id.term {
		return nil
	}
	return e
}

// digest returns a checksum of an entry's contents.
func digest(e *raft.Log) []byte {
	return fmt.Appendf(nil, "%d %08x", e.Type, crc32.ChecksumIEEE(e.Data))
}

// describePrevious adds the digest of the entry that precedes an append. Appends in a pipeline need no
// digest, because raft opens a pipeline only after the follower has accepted another append.
func (t *Transport) describePrevious(req *raft.AppendEntriesRequest) {
	if previous := findEntry(t.cfg.Log, entryID{req.PrevLogEntry, req.PrevLogTerm}); previous != nil {
		extras{previous: digest(previous)}.addTo(req)
	}
}
