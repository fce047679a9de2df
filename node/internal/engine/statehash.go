package engine

import (
	"context"
	"encoding/hex"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

// Hashing reads the entire state, and anyone with access to the health port can request it. To
// limit the load, each hash is followed by a cooldown during which the cached result is returned.
const (
	// hashCooldownFactor is the length of the cooldown as a multiple of the time spent hashing.
	hashCooldownFactor = 20
	// minHashCredit is the amount of cooldown that StateHashAt is always allowed to defer.
	minHashCredit = time.Minute
	// maxHashWait is how long StateHashAt waits for the node to reach the requested index.
	maxHashWait = 2 * time.Second
)

// hashCache holds the most recently computed state hash.
type hashCache struct {
	mu          sync.Mutex // held while hashing
	hash        string
	index       uint64
	cooldown    time.Duration // incurred by this hash
	cooldownEnd time.Time     // when the accumulated cooldown from all hashes ends
}

// compute hashes v and caches the result. c.mu must be held.
func (c *hashCache) compute(v *kv.View) {
	start := time.Now()
	sum := v.Hash()
	c.hash = hex.EncodeToString(sum[:])
	c.index = v.Index()

	c.cooldown = hashCooldownFactor * time.Since(start)
	deferred := max(0, time.Until(c.cooldownEnd))
	c.cooldownEnd = time.Now().Add(deferred + c.cooldown)
}

// StateHash returns a hash of the entire state and the log index at which it was taken. Nodes at
// the same index have the same hash. Hashing is limited to 5% of one CPU, so the result may be
// cached from an earlier call.
func (n *Node) StateHash() (hash string, index uint64) {
	if n.Group.Term() == 0 {
		return "", 0
	}

	last := &n.lastHash
	last.mu.Lock()
	defer last.mu.Unlock()
	if time.Now().After(last.cooldownEnd) {
		last.compute(n.state.View())
	}
	return last.hash, last.index
}

// StateHashAt is like StateHash but hashes the state at the current or a future log index, so that
// nodes can be compared while clients are writing. If the node is already past the index or does
// not reach it within two seconds, it returns an empty hash and the node's applied index.
//
// A comparison can take several attempts and must not be starved by calls to StateHash, so
// StateHashAt may defer a limited amount of cooldown. Once that credit is used up, or if another
// hash is already being computed, it returns another call's result.
func (n *Node) StateHashAt(target uint64) (hash string, index uint64) {
	ctx, cancel := context.WithTimeout(n.Context(), maxHashWait)
	defer cancel()
	view := n.Group.ViewAt(ctx, target)
	if view == nil {
		return "", n.AppliedIndex()
	}

	last := &n.lastHash
	if last.mu.TryLock() {
		if time.Until(last.cooldownEnd) <= max(minHashCredit, 3*last.cooldown) {
			last.compute(view)
		}
	} else {
		// Wait for the other call's result. Holding on to our view would pin overwritten values in
		// memory in the meantime.
		last.mu.Lock()
	}
	defer last.mu.Unlock()
	return last.hash, last.index
}
