package transport

import "github.com/hashicorp/raft"

// fillRequest returns the entries of a request, and as many of the next entries of this node's log as fit in it.
func (t *Transport) fillRequest(args *raft.AppendEntriesRequest) []*raft.Log {
	r := t.raft.Load()
	if r == nil {
		return args.Entries
	}
	return appendFollowing(args.Entries, args.Term, r.LastIndex(), t.MaxBytes, t.Log.GetLog)
}

// maxEntries limits the number of entries in one request, in addition to Config.MaxBytes.
const maxEntries = 1024

// appendFollowing adds the next entries of the leader's log, up to last, as long as they fit in the request. raft reads only
// eight entries at a time, because it does not know their size, and then waits for the answer or for its commit timeout. A
// follower that is far behind would need very long. raft continues after the last entry that the request has after the call:
// see boundBytes. An entry with a later term than the request belongs to another leader.
func appendFollowing(entries []*raft.Log, term, last uint64, maxBytes int, get func(uint64, *raft.Log) error) []*raft.Log {
	if len(entries) == 0 {
		return entries
	}
	size := 0
	for _, e := range entries {
		size += len(e.Data) + len(e.Extensions)
	}
	for next := entries[len(entries)-1].Index + 1; next <= last && size < maxBytes && len(entries) < maxEntries; next++ {
		e := new(raft.Log)
		if get(next, e) != nil || e.Term > term { // raft will read the entry again, and handle the error
			break
		}
		entries = append(entries, e)
		size += len(e.Data) + len(e.Extensions)
	}
	return entries
}
