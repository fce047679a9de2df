package routing

import "sync/atomic"

// maxRun limits how many consecutive requests can share a turn. Longer runs have little extra
// benefit.
const maxRun = 16

// turnScale is the fixed-point representation of one turn. It is large so that fractions of a turn
// have little rounding error.
const turnScale = 1 << 16

// RoundRobin generates the turn numbers for View.PickReader. It is safe for concurrent use, and the
// zero value is ready to use.
type RoundRobin struct{ count atomic.Uint64 }

// Next returns the turn for a new request. run is the number of consecutive requests that should
// share a turn, and is clamped to [1, maxRun].
func (r *RoundRobin) Next(run int) uint64 {
	step := turnScale / min(max(run, 1), maxRun)
	return r.count.Add(uint64(step)) / turnScale
}

// Current returns the most recent result of Next.
func (r *RoundRobin) Current() uint64 { return r.count.Load() / turnScale }
