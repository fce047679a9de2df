// Package engine implements the core of a node: reads, writes and transactions on top of a
// consensus.Group. It does not serve HTTP. Package node exposes it to Go applications, and package
// httpapi exposes it to clients.
//
// A write is acknowledged once a majority has stored it on disk and this node has applied it. If a
// write fails, the error says whether it might still have been applied; see consensus.ErrNotApplied
// and consensus.ErrOutcomeUnknown.
//
// Start with these files:
//
//   - write.go validates a write and passes it to the Group. Retries are deduplicated by the state
//     machine (see dedup.go and package kv).
//   - read.go waits until the local state is recent enough for the requested Level, and then reads
//     from it.
//   - transaction.go implements optimistic transactions as a read followed by a conditional write.
//
// A node runs two goroutines in addition to the Group's. One reloads certificates and tokens, and
// the other ensures that keys expire while the leader is idle. Each lock that clients are queued for
// has another; see lockqueue.go.
package engine
