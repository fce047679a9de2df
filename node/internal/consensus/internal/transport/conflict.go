package transport

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"

	"github.com/hashicorp/raft"
)

// If a node starts from an old copy of its data directory, no member notices, and it forms a majority
// with nodes that lag behind, the cluster's history diverges. A node with the original history must
// not follow the new one, or it would apply the new entries on top of unrelated state.
//
// This file detects divergence by checking a leader's messages against two properties from figure 3
// of the Raft paper. A correct cluster never violates either of them:
//
//   - Leader Completeness: a leader in our term or later has every entry that we have committed.
//   - Log Matching: entries with the same index and term are identical. Comparing terms is not
//     enough, since both histories may have elected a leader in the same term.
//
// We don't assume that log entries covered by the snapshot are committed, because the log can still
// contain uncommitted ones while raft is installing a snapshot.
//
// A conflict doesn't tell us which side is wrong. A leader whose VM was reverted to a memory
// snapshot reuses indexes, and so conflicts with every healthy follower. We therefore only stop if
// the leader has committed the conflicting entry, which means that a majority agrees with it.
// Otherwise we reject the leader for the rest of its term and let the healthy nodes elect a new
// one.
//
// Messages from earlier terms prove nothing. A follower does not serve linearizable reads until an
// append from its leader has passed this check.

// ErrConflict indicates that this node's history has diverged from the leader's.
var ErrConflict = errors.New("the log conflicts with the leader's")

// errStaleLeader is returned instead of ErrConflict if the leader has not committed the conflicting
// entry.
var errStaleLeader = errors.New("ignoring this leader until a majority accepts its history")

// isStaleLeaderError reports whether err is an errStaleLeader returned by a peer. Errors cross the
// network as text, so rewording either part would break mixed-version clusters.
func isStaleLeaderError(err error) bool {
	return err != nil && strings.HasPrefix(err.Error(), rejectionPrefix+errStaleLeader.Error())
}

// An entryID uniquely identifies a log entry, provided that the history has not diverged.
type entryID struct{ index, term uint64 }

// canShareLog reports whether e and other could appear in the same log, given that terms never
// decrease.
func (e entryID) canShareLog(other entryID) bool {
	switch {
	case e.index < other.index:
		return e.term <= other.term
	case e.index > other.index:
		return e.term >= other.term
	}
	return e.term == other.term
}

// findConflict returns an error wrapping ErrConflict if the leader's entry is incompatible with the
// entries committed on this node.
func (s localState) findConflict(leaderTerm uint64, theirs entryID) error {
	if leaderTerm < s.term || theirs.index == 0 { // a deposed leader may be missing committed entries
		return nil
	}

	ours := s.snapshot
	if theirs.index > s.snapshot.index && theirs.index <= s.commit {
		var local raft.Log
		if s.log.GetLog(theirs.index, &local) == nil {
			ours = entryID{local.Index, local.Term}
		}
	}

	if ours.canShareLog(theirs) {
		return nil
	}
	return fmt.Errorf("%w: entry %d is committed here with term %d, but the leader of term %d has entry %d with term %d",
		ErrConflict, ours.index, ours.term, leaderTerm, theirs.index, theirs.term)
}

// checkHistory returns an error wrapping ErrConflict or errStaleLeader if req comes from a diverged
// history.
func (s localState) checkHistory(req *raft.AppendEntriesRequest) error {
	if req.Term < s.term { // raft will reject it, causing the sender to step down
		return nil
	}

	index, err := s.findAppendConflict(req)
	switch {
	case err != nil && index > req.LeaderCommitIndex:
		return fmt.Errorf("%w: %s", errStaleLeader, err.Error()) // must not wrap ErrConflict
	case err == nil && s.staleLeader == (leadership{raft.ServerID(req.ID), req.Term}):
		return errStaleLeader
	}
	return err
}

// findAppendConflict returns the first index at which req conflicts with our history, along with an
// error wrapping ErrConflict. The check includes the entry preceding req's entries. The error is
// nil if there is no conflict.
func (s localState) findAppendConflict(req *raft.AppendEntriesRequest) (uint64, error) {
	previous := entryID{req.PrevLogEntry, req.PrevLogTerm}
	if err := s.findConflict(req.Term, previous); err != nil {
		return previous.index, err
	}
	if theirs := parseAppendMeta(req).prevDigest; len(theirs) > 0 {
		local := findEntry(s.log, previous)
		if local != nil && !bytes.Equal(digest(local), theirs) {
			return previous.index, contentMismatchError(previous)
		}
	}

	for _, e := range req.Entries {
		id := entryID{e.Index, e.Term}
		if err := s.findConflict(req.Term, id); err != nil {
			return e.Index, err
		}
		if e.Index > s.last {
			break
		}
		local := findEntry(s.log, id)
		if local != nil && (local.Type != e.Type || !bytes.Equal(local.Data, e.Data)) {
			return e.Index, contentMismatchError(id)
		}
	}
	return 0, nil
}

func contentMismatchError(id entryID) error {
	return fmt.Errorf("%w: both have entry %d in term %d, but its contents differ", ErrConflict, id.index, id.term)
}

type entryReader interface {
	GetLog(index uint64, l *raft.Log) error
}

// findEntry returns the entry with the given index and term, or nil if it is not in the log.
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

// attachPrevDigest adds the digest of the preceding entry to req. Pipelined appends don't need one,
// because raft only opens a pipeline after the follower has accepted a regular append.
func (t *Transport) attachPrevDigest(req *raft.AppendEntriesRequest) {
	if previous := findEntry(t.cfg.RaftLog, entryID{req.PrevLogEntry, req.PrevLogTerm}); previous != nil {
		appendMeta{prevDigest: digest(previous)}.attachTo(req)
	}
}
