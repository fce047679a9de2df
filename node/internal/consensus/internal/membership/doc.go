// Package membership decides which nodes are members of a cluster: which node bootstraps the cluster,
// and which ones join, replace a member or become voters. It also decides which connections between
// nodes are accepted.
//
// Its functions are pure: they use no clock, no I/O and no Raft. DESIGN.md has the rules, and
// proves that no sequence of changes loses an acknowledged write or elects two leaders in one term.
// model_test.go tests this with random events.
//
// A member is a data directory. Each empty directory gets a random member id, which is Raft's
// server id and is never reused. A name such as n1 is an attribute of a member, like its addresses;
// operators and settings use it.
package membership
