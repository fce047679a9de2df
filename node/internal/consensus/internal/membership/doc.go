// Package membership decides which nodes belong to a cluster: which node bootstraps it, and which
// nodes may join, replace a member or become voters. It also decides which connections between
// nodes to accept.
//
// Its functions are pure and do not use the clock, I/O or Raft. DESIGN.md lists the rules and
// proves that no sequence of changes can lose an acknowledged write or elect two leaders in one term.
// model_test.go tests this with random events.
//
// A member is a data directory. Every empty directory gets a random member id, which serves as its
// Raft server id and is never reused. A name such as n1, which is what operators and settings use, is
// just an attribute of a member, like its addresses.
package membership
