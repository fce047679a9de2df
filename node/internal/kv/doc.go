// Package kv implements the replicated state machine. It stores the keys and values, along with the
// sessions, idempotency keys and results needed to deduplicate writes. It also defines how log
// entries and snapshots are encoded. See docs/internals/state.md.
//
// The package is deterministic: it never reads a clock, does no I/O and does not depend on raft.
// Timestamps, the leader's decisions and all random IDs come from the log entries instead. Applying
// the same entries in the same order produces byte-for-byte identical state on every node, which
// View.Hash can verify.
//
// A Machine is not safe for concurrent use. A View is independent of its Machine, and can be read
// while further entries are applied.
//
// Keys are stored in our own copy-on-write B+ tree, so writing a snapshot never delays a write.
// With a million keys, the overhead is 49 to 58 bytes per key ("go test -bench Scale
// ./node/internal/kv"). A key's deadline is stored beside its record, so touch does not copy the
// value. tidwall/btree v1.8.2 does not free the old values of overwritten keys, because the halves
// of a split page share an array (TestOldValuesAreFreed). We use it only for sessions, idempotency
// keys and plans.
package kv
