// Package membership decides which nodes belong to a cluster: which node bootstraps it, and which
// nodes may join, replace a member or become voters. It also decides which connections between
// nodes to accept.
//
// Its functions are pure and do not use the clock, I/O or Raft. docs/internals/consensus.md lists
// the rules and proves that no sequence of changes can lose an acknowledged write or elect two
// leaders in one term. model_test.go tests this with random events.
//
// The comment of package consensus defines member ids and names.
package membership
