package routing

import "sync/atomic"

// maxRun limits how many requests share a turn. Longer runs gain little.
const maxRun = 16

// wholeTurn is the unit in which a RoundRobin counts. It is large, so that a fraction of it loses
// little by rounding.
const wholeTurn = 1 << 16

// RoundRobin counts the turns for View.PickReader. The zero value is ready for concurrent use.
type RoundRobin struct{ count atomic.Uint64 }

// Next returns the turn of a new request. run says how many requests in a row should share a turn,
// and is limited to the range from 1 to maxRun.
func (r *RoundRobin) Next(run int) uint64 {
	step := wholeTurn / min(max(run, 1), maxRun)
	return r.count.Add(uint64(step)) / wholeTurn
}

// Current returns the turn that Next has returned last.
func (r *RoundRobin) Current() uint64 { return r.count.Load() / wholeTurn }
