// Package engine is a node without its HTTP ports: Raft, the log and the state machine, with reads,
// writes and transactions on top. Package node is the API for programs, and httpapi that for clients.
//
// A node acknowledges a write after a majority has it on disk and this node has applied it. Each
// error of a write states whether the write may have been applied: see ErrNotApplied and ErrUnknown.
// A node that cannot keep these promises stops, for example because its disk fails.
package engine
