package engine

import (
	"context"
	"encoding/hex"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

// A hash reads all data, and any client of the health port can ask for it. So each hash is followed by
// a pause, in which the node returns its previous result.
const (
	// hashPauseFactor is the pause for a hash, as a multiple of the time that the hash took.
	hashPauseFactor = 20
	// minHashCredit is how much of the pauses StateHashAt may always postpone.
	minHashCredit = time.Minute
	// maxHashWait is how long StateHashAt waits for its index.
	maxHashWait = 2 * time.Second
)

// hashCache is the last hash of the state.
type hashCache struct {
	mu       sync.Mutex // held while a hash is computed
	hash     string
	index    uint64
	pause    time.Duration // for this hash
	pauseEnd time.Time     // when the pauses for all hashes so far are over
}

// compute replaces the cached hash with that of a view. The caller holds the lock.
func (c *hashCache) compute(v *kv.View) {
	began := time.Now()
	sum := v.Hash()
	c.hash = hex.EncodeToString(sum[:])
	c.index = v.Index()
	c.pause = hashPauseFactor * time.Since(began)
	postponed := max(0, time.Until(c.pauseEnd))
	c.pauseEnd = time.Now().Add(postponed + c.pause)
}

// StateHash returns a hash of the whole state, and the log index of this state. Nodes with the same
// index have the same hash. Hashes use at most a twentieth of one CPU, so the result may be that
// of an earlier call.
func (n *Node) StateHash() (hash string, index uint64) {
	if n.Group.Term() == 0 {
		return "", 0
	}
	last := &n.lastHash
	last.mu.Lock()
	defer last.mu.Unlock()
	if time.Now().After(last.pauseEnd) {
		last.compute(n.state.View())
	}
	return last.hash, last.index
}

// StateHashAt is like StateHash but hashes the state at a present or future log index, so that nodes
// can be compared while clients write. If the node has passed the index, or does not reach it within
// two seconds, StateHashAt returns no hash, and the index that the node has applied.
//
// A comparison may need several attempts, and callers of StateHash must not prevent it. So StateHashAt
// may postpone the pauses of some hashes. Beyond that, and while another hash is being computed, it
// returns the result of another call.
func (n *Node) StateHashAt(wanted uint64) (hash string, index uint64) {
	ctx, cancel := context.WithTimeout(n.Context(), maxHashWait)
	defer cancel()
	view := n.Group.ViewAt(ctx, wanted)
	if view == nil {
		return "", n.AppliedIndex()
	}
	last := &n.lastHash
	if last.mu.TryLock() {
		if time.Until(last.pauseEnd) <= max(minHashCredit, 3*last.pause) {
			last.compute(view)
		}
	} else {
		last.mu.Lock() // without the view, which would keep overwritten values in memory in the meantime
	}
	defer last.mu.Unlock()
	return last.hash, last.index
}
