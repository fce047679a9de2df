package fsm

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

// State is the read-only side of an FSM. It is safe for concurrent use.
type State struct {
	mu        sync.RWMutex // write-locked for only one entry at a time
	machine   *kv.Machine
	appliedAt time.Time // when the last command entry was applied
	waiters   waiters

	// Index, Term and Format mirror the machine's values for callers that must not block on the
	// lock. Only the FSM may modify them.
	Index, Term, Format atomic.Uint64
}

// StoredResult returns the result that a retry would receive, if any; see kv.Machine.StoredResult.
func (s *State) StoredResult(id *kv.DedupID, checksum uint32) (kv.Result, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.StoredResult(id, checksum)
}

// Summarize returns the summary of r and the current log index.
func (s *State) Summarize(r kv.Range) (kv.Summary, uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Summarize(r), s.machine.Index()
}

// SinceLastEntry estimates how far the next entry will advance the cluster clock, in nanoseconds.
// It only affects the TTLs reported to clients. The clock does not advance while there is no
// leader.
func (s *State) SinceLastEntry() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return uint64(min(time.Since(s.appliedAt), time.Second))
}

// NextExpiry returns how long after the last entry the next key expires, and how long ago this node
// applied that entry. hasTTL is false if no key has a TTL.
func (s *State) NextExpiry() (untilNext, sinceEntry time.Duration, hasTTL bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	next, hasTTL := s.machine.NextExpiry()
	return time.Duration(next), time.Since(s.appliedAt), hasTTL
}

// Get looks up key. It also returns the current log index and cluster time.
func (s *State) Get(key []byte) (it kv.Item, found bool, index, now uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	it, found = s.machine.Get(key)
	return it, found, s.machine.Index(), s.machine.Now()
}

// Items returns an immutable view of all the items. Reading from it never blocks writes.
func (s *State) Items() kv.Items {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Items()
}

// Len returns the number of keys.
func (s *State) Len() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Len()
}

// NameAllowed reports whether a node may join under name; see kv.Machine.NameAllowed.
func (s *State) NameAllowed(name string) (allowed, decided bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.NameAllowed(name)
}

// AddedNames returns the member names that an operator has added and not since removed.
func (s *State) AddedNames() []string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.AddedNames()
}

// Limits returns the current limits for sessions and idempotency keys.
func (s *State) Limits() kv.Limits {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Limits()
}

// ExceedsShare reports whether the client has used up its share of idempotency keys; see
// kv.Machine.ExceedsShare.
func (s *State) ExceedsShare(id *kv.DedupID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.ExceedsShare(id)
}

// Usage returns usage statistics for sessions and idempotency keys.
func (s *State) Usage() kv.Usage {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Usage()
}

// FillRatios returns how full the session and idempotency key tables are.
func (s *State) FillRatios() kv.FillRatios {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.FillRatios()
}

// Bytes returns the approximate memory usage of the whole state.
func (s *State) Bytes() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Bytes()
}

// DataAndQuota returns the current data size and quota.
func (s *State) DataAndQuota() (bytes uint64, quota kv.Quota) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.DataBytes(), s.machine.Quota()
}

// View returns a snapshot of the entire state in constant time.
func (s *State) View() *kv.View {
	s.mu.Lock() // not RLock, because taking a view modifies the machine
	defer s.mu.Unlock()
	return s.machine.View()
}

// Repack takes one step of a pass that compacts the records in memory; see kv.Machine.Repack.
func (s *State) Repack(c *kv.RepackCursor) (done bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.machine.Repack(c)
}

// AppliedAt returns when the last command entry was applied, or the zero time if none has been.
func (s *State) AppliedAt() time.Time {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.appliedAt
}
