package routing

import "sync/atomic"

// maxRun is the most requests that share a turn. Longer runs gain little, and leave nodes idle if
// most requests in progress are long polls or writes.
const maxRun = 16

// wholeTurn is the unit in which a RoundRobin counts. It is large, so that a fraction of it loses
// little by rounding.
const wholeTurn = 1 << 16

// RoundRobin counts the turns for View.PickReader. The zero value is ready for concurrent use.
type RoundRobin struct{ count atomic.Uint64 }

// Next returns the turn of a new request. About run requests in a row get the same turn, but at
// most maxRun. With a run of 1 or less, the request has a turn of its own.
func (r *RoundRobin) Next(run int) uint64 {
	step := wholeTurn / min(max(run, 1), maxRun)
	return r.count.Add(uint64(step)) / wholeTurn
}

// Current returns the turn that Next has returned last.
func (r *RoundRobin) Current() uint64 { return r.count.Load() / wholeTurn }
