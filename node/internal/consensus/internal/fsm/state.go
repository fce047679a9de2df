package fsm

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

// State is the part of an FSM that readers use. Its methods can be called from any goroutine.
type State struct {
	mu        sync.RWMutex // held for writing only while one entry is applied
	machine   *kv.Machine
	appliedAt time.Time // when the last entry with commands was applied
	waiters   waiters

	// Index, Term and Format are those of the machine, for callers that must not wait for the lock.
	// Only the FSM changes them.
	Index, Term, Format atomic.Uint64
}

// StoredResult calls kv.Machine.StoredResult.
func (s *State) StoredResult(id *kv.DedupID, checksum uint32) (kv.Result, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.StoredResult(id, checksum)
}

// Summarize returns the summary of a range, and the log index of the state.
func (s *State) Summarize(r kv.Range) (kv.Summary, uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Summarize(r), s.machine.Index()
}

// SinceLastEntry estimates by how many nanoseconds the next entry will move the cluster clock. Only
// what clients are told about a TTL depends on it. Without a leader, the clock stands still.
func (s *State) SinceLastEntry() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return uint64(min(time.Since(s.appliedAt), time.Second))
}

// NextExpiry returns the time from the last entry until the next key expires, and the time since
// this node applied that entry. hasTTL is false if no key expires.
func (s *State) NextExpiry() (untilNext, sinceEntry time.Duration, hasTTL bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	next, hasTTL := s.machine.NextExpiry()
	return time.Duration(next), time.Since(s.appliedAt), hasTTL
}

// Get returns the item of a key, and the log index and the cluster time of the state.
func (s *State) Get(key []byte) (it kv.Item, found bool, index, now uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	it, found = s.machine.Get(key)
	return it, found, s.machine.Index(), s.machine.Now()
}

// Items returns all keys and their items. Reading them, however long it takes, does not delay writes.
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

// NameAllowed calls kv.Machine.NameAllowed.
func (s *State) NameAllowed(name string) (allowed, decided bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.NameAllowed(name)
}

// AddedNames calls kv.Machine.AddedNames.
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

// ExceedsShare calls kv.Machine.ExceedsShare.
func (s *State) ExceedsShare(id *kv.DedupID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.ExceedsShare(id)
}

// Usage returns how much the state stores of sessions and idempotency keys.
func (s *State) Usage() kv.Usage {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Usage()
}

// Fill returns how full the tables of sessions and idempotency keys are.
func (s *State) Fill() kv.Fill {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Fill()
}

// Bytes calls kv.Machine.Bytes.
func (s *State) Bytes() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.Bytes()
}

// DataAndQuota returns the size of the data, and the quota that limits it.
func (s *State) DataAndQuota() (bytes uint64, quota kv.Quota) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machine.DataBytes(), s.machine.Quota()
}

// View returns the whole current state, in constant time.
func (s *State) View() *kv.View {
	s.mu.Lock() // View changes the machine
	defer s.mu.Unlock()
	return s.machine.View()
}
