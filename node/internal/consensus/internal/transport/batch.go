package transport

import "github.com/hashicorp/raft"

// entriesFor returns the entries to send to peer. It extends raft's batch with later entries from
// the log, then cuts off any that must be withheld from peer for now.
func (t *Transport) entriesFor(peer raft.ServerID, args *raft.AppendEntriesRequest) ([]*raft.Log, error) {
	r := t.cfg.Raft()
	if r == nil {
		return args.Entries, nil
	}
	entries := extendBatch(args.Entries, args.Term, r.LastIndex(), t.cfg.MaxBytes, t.cfg.RaftLog.GetLog)
	return withhold(peer, entries, r.CommitIndex())
}

// maxEntries limits the number of entries per request. Config.MaxBytes limits their size.
const maxEntries = 1024

// extendBatch appends subsequent log entries, up to index last, until the batch reaches maxBytes or
// maxEntries. The final entry may push it over maxBytes. The batch also ends before an entry from a
// later term, which must have come from another leader.
//
// raft does not take entry sizes into account, so we configure it to read only a few at a time
// (eight by default). After each batch it waits for the response or its commit timeout, so a
// follower that is far behind would otherwise take a very long time to catch up. See limitSize for
// why it is safe to change the batch.
func extendBatch(entries []*raft.Log, term, last uint64, maxBytes int, get func(uint64, *raft.Log) error) []*raft.Log {
	if len(entries) == 0 {
		return entries
	}

	size := 0
	for _, e := range entries {
		size += entrySize(e)
	}

	next := entries[len(entries)-1].Index + 1
	for ; next <= last && size < maxBytes && len(entries) < maxEntries; next++ {
		e := new(raft.Log)
		// Errors can be ignored here: raft will reread the entry and handle them itself.
		if get(next, e) != nil || e.Term > term {
			break
		}
		entries = append(entries, e)
		size += entrySize(e)
	}
	return entries
}

// limitSize returns the longest prefix of entries that fits in maxBytes, but always at least one
// entry.
//
// When it is not pipelining, raft works out where to resume by inspecting the request after the
// transport returns (see updateLastAppended in raft), so anything we cut is sent in the next
// request. For the pipelined case, see pipeline.AppendEntries.
func limitSize(entries []*raft.Log, maxBytes int) []*raft.Log {
	size := 0
	for i, e := range entries {
		size += entrySize(e)
		if size > maxBytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

func entrySize(e *raft.Log) int { return len(e.Data) + len(e.Extensions) }

// lastIndexOf returns the index up to which a follower's log matches the leader's if it accepts
// req.
func lastIndexOf(req *raft.AppendEntriesRequest) uint64 {
	return req.PrevLogEntry + uint64(len(req.Entries))
}
