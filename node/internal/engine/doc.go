// Package engine is a node without its HTTP ports: Raft, the log and the state machine, with reads,
// writes and transactions on top. Package node is the API for programs, and httpapi that for clients.
//
// A node acknowledges a write after a majority has it on disk and this node has applied it. Each
// error of a write states whether the write may have been applied: see ErrNotApplied and ErrUnknown.
// A node that cannot keep these promises stops, for example because its disk fails.
//
// The engine has little logic of its own. It connects the packages below consensus and disk, and
// decides in which order they start and stop. These files are the ones to read first:
//
//   - node.go has the life cycle. New opens the data directory and the Raft port. Start founds or
//     joins a cluster if necessary, and starts Raft. Drain and Close stop the node.
//   - raft.go loads the log, starts Raft, and creates the parts that need it.
//   - write.go validates a write and passes it to the forwarder, which finds the leader. There, the
//     proposer appends it to the log. The forwarder takes the result from this node's own state
//     machine, which also recognises retries (package kv).
//   - read.go waits until the local state is new enough for the read's Level, and then reads that
//     state. Reads never enter the log.
//   - transaction.go builds optimistic transactions from a read and a conditional write.
//   - monitor.go has the loop that publishes the node's role and begins each term of a leader.
//   - gate.go keeps a node out of Raft while it must not take part.
//
// # Terms
//
// A member is one data directory. Its member id is random, and is its server id in Raft. Its name,
// such as n1, is what operators use: Config.ID, Member.ID and healthcheck.Member.ID are names.
//
// The identity of a write (Identity) lets the cluster deduplicate retries. It has nothing to do with
// the identity of a data directory (datadir.Identity), which names the member and its cluster.
//
// # Goroutines
//
// Node.tasks has the goroutines that New, Start and joinAndMonitor start, and the short ones of
// requests. The admin ports, the Raft port, the transport, the proposer and raft itself each wait for
// their own goroutines. Close ends all of them, except those that wait for a disk that hangs, or
// for an entry that raft has dropped at its shutdown.
package engine
