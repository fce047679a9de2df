package membership

// Withhold returns how many of the given log entries the leader may currently send to the member
// with the given id. entries holds the configuration in each entry, or nil if there is none, and
// first is the index of entries[0].
//
// Unlike hashicorp/raft, we don't send a member its own removal until that entry is committed. Once
// it has the entry it can neither campaign nor win votes, yet the cluster may still need its vote.
// If the leader died at that point, a cluster with two of three nodes running couldn't elect a new
// one. Configurations from before the member joined are already committed, so they are not
// withheld.
func Withhold(to string, committed, first uint64, entries []Configuration) int {
	for i, c := range entries {
		_, listed := c.Find(to)
		removesMember := c != nil && !listed
		if removesMember && first+uint64(i) > committed {
			return i
		}
	}
	return len(entries)
}
