package transport

import "github.com/hashicorp/raft"

// entriesFor returns the entries to send to a peer: those of raft's request, and as many of the
// following ones as fit, but none that the peer must not get yet.
func (t *Transport) entriesFor(peer raft.ServerID, args *raft.AppendEntriesRequest) ([]*raft.Log, error) {
	r := t.cfg.Raft()
	if r == nil {
		return args.Entries, nil
	}
	entries := appendFollowing(args.Entries, args.Term, r.LastIndex(), t.cfg.MaxBytes, t.cfg.Log.GetLog)
	return withhold(peer, entries, r.CommitIndex())
}

// maxEntries limits the number of entries in one request, in addition to Config.MaxBytes.
const maxEntries = 1024

// appendFollowing adds the next entries of the leader's log, up to last, as long as they fit in the
// request. raft reads only eight entries at a time, because it does not know their size, and then
// waits for the response or for its commit timeout. A follower that is far behind would take a very
// long time to catch up. raft continues after the last entry that the request has after the call: see
// boundBytes. An entry with a later term than the request belongs to another leader.
func appendFollowing(entries []*raft.Log, term, last uint64, maxBytes int, get func(uint64, *raft.Log) error) []*raft.Log {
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
		// After an error, raft will read the entry again, and handle it.
		if get(next, e) != nil || e.Term > term {
			break
		}
		entries = append(entries, e)
		size += entrySize(e)
	}
	return entries
}

// boundBytes returns the first entries that together have at most maxBytes, and at least one.
// Without a pipeline, raft continues after the last entry that the request has after the call
// (updateLastAppended), so it sends the rest in the next request. For pipelines, see
// pipeline.AppendEntries.
func boundBytes(entries []*raft.Log, maxBytes int) []*raft.Log {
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

// lastIndexOf returns the index of the last entry that an append verifies.
func lastIndexOf(req *raft.AppendEntriesRequest) uint64 {
	return req.PrevLogEntry + uint64(len(req.Entries))
}
