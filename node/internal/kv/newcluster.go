package kv

const (
	counterStep = 1 << 32 // how far revisions and log indexes jump if the clock is behind them
	termStep    = 1 << 20 // how far the term jumps
)

// BeginNewCluster turns a state taken from another cluster into the initial state of a new one.
//
// Clients may still hold revisions and log indexes from an earlier cluster, which can be well past
// this state. To avoid reusing any, the counters continue from the current time in Unix
// microseconds, because no cluster counts faster than that. Apply does the same for the revisions
// of a cluster that starts empty.
//
// Everything else carries on as if the old cluster had stopped when the state was taken. Values
// keep their revisions, and the cluster clock resumes where it left off. Sessions and idempotency
// keys keep their results, so a retry is executed only if the write is missing from the state. Only
// the member names and the quota are discarded, since they applied to the old members.
func (m *Machine) BeginNewCluster(microseconds uint64) {
	m.index = continueCounter(m.index, microseconds)
	m.rev = continueCounter(m.rev, microseconds)
	m.term += termStep
	m.names = nil
	m.quota = Quota{}
}

// SetRequiresTokens sets what RequiresTokens reports. If necessary, it raises the format to one that
// stores this, as the initial state of a new cluster may need.
func (m *Machine) SetRequiresTokens(required bool) {
	m.requiresTokens = required
	if required {
		m.raisedFormat = max(m.raisedFormat, Format10)
	}
}

// continueCounter returns the value from which a new cluster continues a counter. It only runs ahead
// of the clock if the clock is evidently wrong, since the next cluster would otherwise start below it.
func continueCounter(counter, microseconds uint64) uint64 {
	if microseconds > counter {
		return microseconds
	}
	return counter + counterStep
}

// Import adds a key from another cluster to a new cluster's initial state, assigning a revision if
// the item has none. The item's Writes field must be at least 1. If the key already exists, Import
// does nothing and returns false.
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
