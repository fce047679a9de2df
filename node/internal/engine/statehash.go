package engine

import (
	"encoding/hex"
	"sync"
	"time"
)

// hashPauseFactor is the pause after a hash, as a multiple of the time that the hash took.
const hashPauseFactor = 20

// hashCache is the last result of Node.StateHash.
type hashCache struct {
	mu    sync.Mutex
	hash  string
	index uint64
	next  time.Time // before this time, no new hash is computed
}

// StateHash returns a hash of the whole state, and the log index of this state. Nodes with the same
// index have the same hash.
//
// A hash reads all data, and any client of the health port can ask for it. So StateHash uses at most
// a twentieth of one processor, and returns its previous result in the pauses.
func (n *Node) StateHash() (hash string, index uint64) {
	if n.Group.Term() == 0 {
		return "", 0
	}
	last := &n.lastHash
	last.mu.Lock()
	defer last.mu.Unlock()
	began := time.Now()
	if began.After(last.next) {
		v := n.state.View()
		sum := v.Hash()
		last.hash = hex.EncodeToString(sum[:])
		last.index = v.Index()
		last.next = time.Now().Add(hashPauseFactor * time.Since(began))
	}
	return last.hash, last.index
}
