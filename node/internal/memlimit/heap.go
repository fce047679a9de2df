package memlimit

import "runtime/metrics"

// Heap describes the process's heap. All sizes are in bytes.
type Heap struct {
	Live      uint64 // reachable at the last garbage collection
	Holes     uint64 // free, but usable only for objects of the same size as their neighbours
	Allocated uint64 // total since the process started
}

// ReadHeap returns the current figures, without stopping the world.
func ReadHeap() Heap {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/gc/heap/allocs:bytes"},
	}
	metrics.Read(samples)
	return Heap{Live: samples[0].Value.Uint64(), Holes: samples[1].Value.Uint64(), Allocated: samples[2].Value.Uint64()}
}

// IsFragmented reports whether holes take more than half of the memory that the live objects leave
// below limit. The garbage collector needs that room, and runs ever more often as it shrinks.
func (h Heap) IsFragmented(limit uint64) bool { return h.Live+2*h.Holes > limit }
