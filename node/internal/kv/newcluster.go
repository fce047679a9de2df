package kv

// The least distance between the counters of a new cluster and those of the state that it begins
// with.
const (
	counterStep = 1 << 32 // for revisions and log indexes
	termStep    = 1 << 20
)

// BeginNewCluster turns the state of another cluster into the first state of a new cluster. A client
// may compare a revision, a log index or a term with one that it got from the old cluster, so none of
// them may occur twice. The old cluster may have gone on after the state was taken, or the state may
// have been restored before. Therefore the counters continue from the current time, in microseconds
// since 1970: no cluster counts faster than that. If the clock of this machine is wrong, they are
// still counterStep ahead of the state.
//
// Everything else continues as if the old cluster had been stopped when the state was taken. Values
// keep their revisions, and the cluster clock continues from its value. Sessions and idempotency keys
// keep their results, so a retry is executed only if the state does not contain the write. Only the
// decisions about member names and the quota are dropped, since they belong to the old members.
func (m *Machine) BeginNewCluster(microseconds uint64) {
	m.index = max(m.index+counterStep, microseconds)
	m.rev = max(m.rev+counterStep, microseconds)
	m.term += termStep
	m.names = nil
	m.quota = Quota{}
}

// Import adds a key of another cluster to the first state of a new cluster. If the item has no
// revision, it gets a new one. Writes must be at least 1. Import reports whether the key was new,
// and changes nothing otherwise.
func (m *Machine) Import(key []byte, it Item) bool {
	if _, found := m.Get(key); found {
		return false
	}
	if it.Rev == 0 {
		it.Rev = m.rev + 1
	}
	m.rev = max(m.rev, it.Rev)
	m.keys.store(newRecord(key, it), 0)
	return true
}
