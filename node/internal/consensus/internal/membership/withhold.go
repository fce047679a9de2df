package membership

// Withhold returns how many of these log entries a leader may send to a member now. entries has the
// configuration that each entry holds, or nil, and first is the index of the first entry.
//
// A member does not receive the entry that removes it before that entry is committed.
// hashicorp/raft would send it earlier. A member that has the entry neither campaigns nor gets
// votes, but the cluster may still need its vote. If the leader died, two of three running nodes
// would elect no leader. Configurations from before the member joined are committed, and are sent.
func Withhold(to string, committed, first uint64, entries []Configuration) int {
	for i, c := range entries {
		_, isListed := c.Find(to)
		removesMember := c != nil && !isListed
		if removesMember && first+uint64(i) > committed {
			return i
		}
	}
	return len(entries)
}
