package transport

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
)

// raft v1.7.3 does not validate messages:
//
//   - It appends entries after a gap, which empties the log.
//   - A configuration that it cannot decode causes a panic, and does so again on every restart.
//   - It deletes committed entries if a leader sends others.
//   - It adopts any term, even the largest number, after which no node can be elected.
//
// So this file first checks each message by the rules that every correct leader and candidate
// follows. Package peer has checked that the sender is a member.

const (
	// maxTermLeap is the largest difference between the term of a message and this node's term. It
	// is enough for ten elections a second for 13 years, yet small enough that a few wrong messages
	// cannot use up the terms.
	maxTermLeap = 1 << 32
	// maxLogIndex is larger than any real index, yet small enough that later additions cannot overflow.
	maxLogIndex = 1 << 62
	// maxPeerAddr is the size limit of the address that raft stores with a vote: a host name of 253
	// bytes, and a port.
	maxPeerAddr = 253 + len(":65535")
	// maxStoredEntry is the size limit of an entry. raft-wal also writes longer entries, but cannot
	// read them. The difference of 1 KiB is for the metadata that raft-wal stores with an entry.
	maxStoredEntry = segment.MaxEntrySize - 1<<10
)

// localState is the state of this node when a message arrives.
type localState struct {
	self     raft.ServerID
	term     uint64
	leader   raft.ServerID // of the term; "" if it is unknown
	commit   uint64        // the last entry that is known to be committed
	snapshot entryID       // the last entry that the newest snapshot covers; zero if there is none
	last     uint64        // the last entry of the log or of the snapshot
	log      entryReader
	entry    *kv.Entry // buffer for decoding

	staleLeader leadership // the last one that was rejected with errStaleLeader
}

// check returns an error if no correct peer would send the message in this position.
func (p localState) check(message any) error {
	m, ok := message.(raft.WithRPCHeader)
	if !ok {
		return fmt.Errorf("unknown type %T", message)
	}
	if err := p.checkSender(m.GetRPCHeader()); err != nil {
		return err
	}
	switch req := message.(type) {
	case *raft.AppendEntriesRequest:
		if err := errors.Join(p.checkLeader(req.ID, req.Term), p.checkAppend(req)); err != nil {
			return err
		}
		return p.checkHistory(req)
	case *raft.InstallSnapshotRequest:
		if err := errors.Join(p.checkLeader(req.ID, req.Term), checkSnapshot(req)); err != nil {
			return err
		}
		return cmp.Or(p.findConflict(req.Term, entryID{req.LastLogIndex, req.LastLogTerm}), p.checkSnapshotAge(req))
	case *raft.RequestVoteRequest:
		return p.checkCandidate(req.Term, req.LastLogTerm, req.LastLogIndex)
	case *raft.RequestPreVoteRequest:
		return errors.New("unexpected pre-vote request")
	case *raft.TimeoutNowRequest:
		// A leader that was paused during a transfer may send this message much later.
		if raft.ServerID(req.ID) != p.leader || !bytes.Equal(req.Addr, termOfTransfer(p.term)) {
			return errors.New("leadership transfer from a node that is not the leader of the current term")
		}
	}
	return nil
}

func (p localState) checkSender(h raft.RPCHeader) error {
	switch {
	case h.ProtocolVersion != raft.ProtocolVersionMax:
		return fmt.Errorf("the message uses raft protocol version %d, but this node supports version %d",
			h.ProtocolVersion, raft.ProtocolVersionMax)
	case len(h.ID) == 0 || len(h.Addr) == 0 || len(h.Addr) > maxPeerAddr:
		return errors.New("the message has no valid sender")
	case raft.ServerID(h.ID) == p.self:
		return errors.New("the message claims to be from this node")
	}
	return nil
}

// checkTerm returns an error if a term is too far ahead of this node's term.
func checkTerm(current, term uint64) error {
	if term > current && term-current > maxTermLeap {
		return fmt.Errorf("the message has term %d, which is implausibly far ahead of this node's term %d", term, current)
	}
	return nil
}

// checkLeader checks the sender of a leader's message. A term has at most one leader (Raft, figure
// 3: Election Safety).
func (p localState) checkLeader(id []byte, term uint64) error {
	if term == p.term && p.leader != "" && p.leader != raft.ServerID(id) {
		return fmt.Errorf("%s is the leader of term %d, not %s", p.leader, term, id)
	}
	return checkTerm(p.term, term)
}

func (p localState) checkCandidate(term, lastTerm, lastIndex uint64) error {
	if lastTerm >= term || lastIndex > maxLogIndex {
		return fmt.Errorf("a candidate in term %d cannot have entry %d from term %d", term, lastIndex, lastTerm)
	}
	return checkTerm(p.term, term)
}

func (p localState) checkAppend(req *raft.AppendEntriesRequest) error {
	if req.PrevLogEntry > maxLogIndex || req.PrevLogTerm > req.Term {
		return fmt.Errorf("a leader in term %d cannot have entry %d from term %d", req.Term, req.PrevLogEntry, req.PrevLogTerm)
	}
	last := req.PrevLogEntry
	term := req.PrevLogTerm
	for _, e := range req.Entries {
		switch {
		case e == nil:
			return errors.New("an entry is missing")
		case e.Index != last+1:
			return fmt.Errorf("entry %d follows entry %d", e.Index, last)
		case e.Term < term || e.Term > req.Term || e.Term == 0:
			return fmt.Errorf("entry %d has term %d, outside the range %d to %d", e.Index, e.Term, term, req.Term)
		}
		if err := p.checkEntry(e); err != nil {
			return fmt.Errorf("entry %d: %w", e.Index, err)
		}
		last = e.Index
		term = e.Term
	}
	return nil
}

// checkEntry returns an error if this node could not store the entry, read it again or apply it.
func (p localState) checkEntry(e *raft.Log) error {
	if size := entrySize(e); size > maxStoredEntry {
		return fmt.Errorf("entry is %d bytes but the limit is %d", size, maxStoredEntry)
	}
	switch e.Type {
	case raft.LogNoop, raft.LogBarrier:
		return nil
	case raft.LogCommand:
		err := kv.DecodeEntry(e.Data, p.entry)
		clear(p.entry.Commands) // they refer to the memory of the message
		return err
	case raft.LogConfiguration:
		return storage.CheckMembers(e.Data)
	}
	return fmt.Errorf("unknown entry type %d", e.Type)
}

func checkSnapshot(req *raft.InstallSnapshotRequest) error {
	isValidEnd := req.LastLogIndex > 0 && req.LastLogIndex <= maxLogIndex && req.LastLogTerm > 0 && req.LastLogTerm <= req.Term
	switch {
	case req.SnapshotVersion != raft.SnapshotVersionMax:
		return fmt.Errorf("the snapshot is version %d, but this node supports version %d",
			req.SnapshotVersion, raft.SnapshotVersionMax)
	case !isValidEnd || req.ConfigurationIndex > req.LastLogIndex:
		return fmt.Errorf("a leader in term %d cannot have a snapshot up to entry %d from term %d with the configuration from entry %d",
			req.Term, req.LastLogIndex, req.LastLogTerm, req.ConfigurationIndex)
	}
	return storage.CheckMembers(req.Configuration)
}

// checkSnapshotAge returns an error if raft would go back to an old state. Once this node follows the
// sender, handleSnapshot responds to such a snapshot.
func (p localState) checkSnapshotAge(req *raft.InstallSnapshotRequest) error {
	isFromLeader := req.Term == p.term && p.leader == raft.ServerID(req.ID)
	if req.LastLogIndex <= p.commit && !isFromLeader {
		return fmt.Errorf("the snapshot ends at entry %d, but this node has committed entries up to %d", req.LastLogIndex, p.commit)
	}
	return nil
}
