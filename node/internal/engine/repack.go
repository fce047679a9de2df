package engine

import (
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/memlimit"
	"go.uber.org/zap"
)

// heapCheckInterval is how often repackWhenFragmented looks at the heap.
const heapCheckInterval = 200 * time.Millisecond

// repackWhenFragmented keeps the process within limit bytes when the size of the values shifts; see
// kv.Machine.Repack. It runs until the node stops.
func (n *Node) repackWhenFragmented(limit uint64) {
	var lastIndex, nextAllocated uint64
	for clock.Sleep(n.Context(), heapCheckInterval) {
		index := n.AppliedIndex()
		if index == lastIndex {
			continue
		}
		lastIndex = index

		heap := memlimit.ReadHeap()
		if !heap.IsFragmented(limit) || heap.Allocated < nextAllocated {
			continue
		}
		start := time.Now()
		n.repack()
		n.log.Debug("repacked the records", zap.Uint64("hole_bytes", heap.Holes), zap.Duration("took", time.Since(start)))

		// The figures improve only after a garbage collection, and not at all if the holes are among an
		// application's objects. Waiting for more allocations keeps the cost in proportion to other work.
		nextAllocated = memlimit.ReadHeap().Allocated + limit/2
	}
}

// repack makes one pass over the records. It pauses after each step, so that it holds the state's lock
// for no more than half of the time.
func (n *Node) repack() {
	var cursor kv.RepackCursor
	for {
		start := time.Now()
		if n.state.Repack(&cursor) || !clock.Sleep(n.Context(), time.Since(start)) {
			return
		}
	}
}
