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
