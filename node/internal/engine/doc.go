// Package engine is a node without its HTTP ports: reads, writes and transactions on top of a
// consensus.Group. Package node is the API for programs, and httpapi that for clients.
//
// A node acknowledges a write after a majority has it on disk and this node has applied it. Each
// error of a write states whether the write may have been applied: see consensus.ErrNotApplied and
// consensus.ErrUnknown.
//
// These files are the ones to read first:
//
//   - write.go validates a write, and passes it to the Group. The state machine recognises retries
//     (dedup.go, package kv).
//   - read.go waits until the local state is new enough for the read's Level, and then reads that
//     state.
//   - transaction.go builds optimistic transactions from a read and a conditional write.
//
// A node has two goroutines besides those of its Group. One reloads certificates and tokens, and the
// other makes keys expire on an idle leader.
package engine
