// Package consensus is the only entry point to Raft. A Group represents one node's participation in a
// cluster: it ensures that commands are executed once and in the same order on every node, and tells
// readers when the local state is recent enough. It also handles leader elections and membership
// changes. Its API does not expose any hashicorp/raft types. See docs/internals/consensus.md for
// the internals.
//
// Commands and state are defined by package kv. Package engine validates client requests and
// combines the methods of a Group as described below.
//
// # Writes
//
// Any node can call Group.Commit, which finds the leader, waits out a failover and returns the result.
// Balancers find the leader and retry on their own, so the engine calls Check(Leading) before committing
// a write that has a sequence number. Writes that arrive together can share a Batch, which is faster
// and performs that check itself.
//
// Every error states the outcome by wrapping ErrNotApplied or ErrOutcomeUnknown. A nil error means that the
// command was applied, and kv.Result.Status says whether the state machine executed it, rejected it,
// or no longer has the result of an earlier copy.
//
// # Reads
//
// Reads never enter the log. A reader calls Check(InService), waits until the state is recent enough,
// and then reads Group.State. How it waits depends on the kind of read:
//
//   - A linearizable read calls AwaitReadIndex.
//   - An eventual read calls Check(CaughtUp). If it limits staleness, it also calls
//     HasWritesBefore, followed by AwaitReadIndex if that returns false.
//   - A read that must see a particular write also calls AwaitApplied with the index from that write's result.
//
// # Transactions
//
// A transaction that runs a function consists of a linearizable read followed by a single write:
//
//  1. It calls AwaitOwnCommits, followed by AwaitReadIndex if that returns 0.
//  2. It takes an immutable view with State.Items. If it has a deduplication id, it then calls
//     State.StoredResult. In the opposite order, it could see an earlier copy's changes but miss its result.
//  3. If there is no stored result, it runs its function against the view.
//  4. It calls Commit with a kv.Txn that has Optimistic set and contains its changes, plus a check for each
//     range it read. The state machine executes the changes only if all the checks still hold. Otherwise the
//     result is kv.StatusConflict, and the transaction is retried with a KeyLock until Config.WriteTimeout expires.
//
// A transaction does not enter the log if it fails, has a stored result, or changes nothing and has no
// deduplication id. Because AwaitOwnCommits does not prove that this node is still the leader, such a
// transaction needs confirmation if AwaitOwnCommits returned a term: AwaitReadIndex must succeed before
// it reveals a result. If Term has changed by then, the transaction is retried. A transaction that has seen
// something that no check covers needs this confirmation before step 4.
//
// A kv.Txn that is not optimistic has no function and is an ordinary write.
//
// # Life cycle
//
// New opens the data directory and the Raft port. Start bootstraps or joins a cluster if necessary and
// starts Raft. Drain transfers leadership, and Close stops everything else. If a node can no longer uphold
// its guarantees, for example because its disk has failed, it cancels its Context, and the owner must call Close.
//
// Close stops all goroutines except those waiting for a stalled disk, or for an entry that raft
// dropped during shutdown.
//
// # Terminology
//
// A member is a data directory. Its member id is random and serves as its Raft server id. Operators
// use its name instead, such as n1. Internal code calls these ID and Name. The settings, the JSON
// formats and the public packages use "id" for the name and "member" for the member id.
//
// A Group starts in two phases, because a new node needs its port in order to find its cluster. New
// (group.go) creates the components that work without Raft. Later, startRaft (raft.go) loads the
// log, creates raft and the remaining components (components.go), and publishes them all through a
// single atomic pointer. Components from the first phase reach that pointer through functions in
// their Config, which return nil until it is set.
//
// Most goroutines are owned by Group.tasks and exit when Group.Context is done. The port, the
// transport, the proposer, the store and raft each wait for their own. One loop (monitor.go)
// publishes the role and commits the first command of each term.
//
// Most scenarios are tested in package sim. The tests in this directory need the kernel, TLS, or
// Raft messages that a correct node would never send.
package consensus
