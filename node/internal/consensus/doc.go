// Package consensus is the only entrance to Raft. A Group is one node's part in a cluster: it has
// commands executed once and in the same order on all nodes, and tells a reader when this node's
// state is new enough. It also elects leaders and changes members. No type of hashicorp/raft appears
// in its API. DESIGN.md explains what lies behind it.
//
// The commands and the state are those of package kv. Package engine validates what clients send, and
// combines the methods of a Group as follows.
//
// # A write
//
// Any node calls Group.Commit, which finds the leader, outlasts a failover, and returns the result.
// A balancer finds the leader and retries by itself, so the engine calls Check(Leading) before it commits
// a write with a sequence number. Writes that arrive together can share a Batch, which makes that check
// itself, and is faster.
//
// Every error states the outcome: ErrNotApplied or ErrUnknown. Without an error, the command was
// applied, and kv.Result.Status says whether the state machine has executed it, has refused it, or no
// longer knows the result of an earlier copy.
//
// # A read
//
// Reads never enter the log. A reader calls Check(InService), waits until the state is new enough,
// and then reads Group.State. What is new enough depends on the read:
//
//   - A linearizable read calls AwaitReadIndex.
//   - An eventual read calls Check(CaughtUp). If it limits the age of the state, it asks
//     HasWritesBefore, and calls AwaitReadIndex if the answer is no.
//   - A read that must see a certain write also calls AwaitApplied, with the index in that write's result.
//
// # A transaction
//
// A transaction with a function is a linearizable read, followed by one write:
//
//  1. It calls AwaitOwnCommits, and AwaitReadIndex if that returns 0.
//  2. It takes State.Items, a view that does not change. If it has a deduplication id, it then asks
//     State.StoredResult; in the other order, it could miss an earlier copy whose changes it sees.
//  3. Without a stored result, it runs its function on the view.
//  4. It passes Commit a kv.Txn that IsOptimistic, with its changes, and with a check for each range that it
//     has read. The state machine executes the changes only if all checks still hold. Otherwise, the result
//     is kv.StatusConflict, and the transaction runs again with a KeyLock, until Config.WriteTimeout.
//
// A transaction does not enter the log if it fails, has a stored result, or changes nothing and has no
// deduplication id. AwaitOwnCommits does not prove that this node still leads. If it has returned a term,
// such a transaction therefore needs a confirmation before it shows a result: AwaitReadIndex must succeed.
// If Term has changed by then, the transaction runs again. One that has seen something that no check
// covers needs the confirmation before step 4.
//
// A kv.Txn that is not optimistic has no function, and is an ordinary write.
//
// # Life cycle
//
// New opens the data directory and the Raft port. Start bootstraps or joins a cluster if necessary, and
// starts Raft. Drain hands the leadership over, and Close stops the rest. A node that cannot keep its
// promises, for example because its disk fails, ends its Context, and the owner must then call Close.
//
// Close ends all goroutines, except those that wait for a disk that hangs, or for an entry that raft
// has dropped at its shutdown.
//
// # Terms
//
// A member is one data directory. Its member id is random, and is its server id in Raft. Its name,
// such as n1, is what operators use: Config.ID, Member.ID and healthcheck.Member.ID are names.
package consensus
