// Package workload has the clients of a round. They run all workloads at a steady rate, through the balancer and at
// every node, and record all operations in a history. Package checker has the rules that the history of each workload
// must follow.
package workload

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
)

// workload is a kind of operations with keys of its own.
type workload interface {
	// join returns a client's part in the workload. Each call of act executes one or a few operations.
	join(c *client) (act func())
	// last returns the keys, and the prefixes of keys, to read after all clients have ended.
	last() (keys, prefixes []string)
}

// keyspace has the keys of one workload in a load.
type keyspace struct {
	*Load
	prefix string
}

func (s keyspace) key(n int) string { return s.prefix + strconv.Itoa(n) }

// keys returns the first n keys.
func (s keyspace) keys(n int) (out []string) {
	for i := range n {
		out = append(out, s.key(i))
	}
	return out
}

// groups returns the prefixes of the first n groups of keys.
func (s keyspace) groups(n int) (out []string) {
	for i := range n {
		out = append(out, s.group(i))
	}
	return out
}

func (s keyspace) group(n int) string { return s.key(n) + "-" }

// entry is a workload of a load.
type entry struct {
	name  string
	share int // weight among the workloads
	workload
	check func(history.History) *checker.Finding
}

// all returns all workloads.
func (l *Load) all() []entry {
	in := func(name string) keyspace { return keyspace{l, l.prefix + name + "-"} }
	judgeRegisters := func(h history.History) *checker.Finding { return checker.Registers(h, l.reads.MaxStaleness) }
	return []entry{
		{"registers", 40, registers{in("registers")}, judgeRegisters},
		{"counters", 14, counters{in("counters")}, checker.Counters},
		{"bank", 12, bank{in("bank")}, checker.Bank},
		{"set", 12, set{in("set")}, checker.Set},
		{"lists", 8, lists{in("lists")}, checker.Lists},
		{"ladders", 10, &ladders{keyspace: in("ladders")}, checker.Ladders},
		{"mirrors", 10, mirrors{in("mirrors")}, checker.Mirrors},
		{"deduplication", 4, deduplication{in("deduplication")}, checker.Deduplication},
		{"locks", 5, locks{in("locks")}, checker.Locks},
		{"txns", 10, txns{arena{in("txns")}}, checker.Transactions},
		{"routes", 14, routes{arena{in("routes")}}, checker.Transactions},
	}
}

// Names returns the names of all workloads, for Profile.Only.
func Names() []string {
	var out []string
	for _, w := range new(Load).all() {
		out = append(out, w.name)
	}
	return out
}

// Profile describes the amount of requests of a load. All numbers must be positive unless their comments say otherwise.
type Profile struct {
	Registers int
	Balancer  int      // clients of the balancer
	Direct    int      // clients of each node
	PerSecond int      // limit for all clients together. An act is one request, or a few that depend on each other
	Only      []string // names of workloads; empty: all workloads
	// Reconnect makes one in this number of clients close its connection after each act. 0: no client does.
	Reconnect int
}

// DefaultProfile returns a profile for about 900 operations per second.
func DefaultProfile() Profile {
	return Profile{Registers: 24, Balancer: 6, Direct: 3, PerSecond: 900, Reconnect: 4}
}

// Validate returns an error for an unknown workload.
func (p Profile) Validate() error {
	for _, name := range p.Only {
		if known := Names(); !slices.Contains(known, name) {
			return fmt.Errorf("unknown workload %q: want one of %s", name, strings.Join(known, ", "))
		}
	}
	return nil
}

// Consistency is the consistency that reads ask for, and by which they are checked.
type Consistency struct {
	Level string // linearizable, lease or eventual
	// MaxStaleness is the age that eventual reads accept. If it is 0, reads specify no age, and are checked as if they
	// were linearizable. The checker must then find violations: this tests the checker.
	MaxStaleness time.Duration
}

// Validate returns an error for an invalid combination.
func (c Consistency) Validate() error {
	levels := []string{"linearizable", "lease", "eventual"}
	switch {
	case !slices.Contains(levels, c.Level):
		return fmt.Errorf("level %q: want %s", c.Level, strings.Join(levels, ", "))
	case c.MaxStaleness < 0:
		return fmt.Errorf("staleness %v: want at least 0", c.MaxStaleness)
	case c.MaxStaleness > 0 && c.Level != "eventual":
		return fmt.Errorf("staleness %v at level %s: only eventual reads may be stale", c.MaxStaleness, c.Level)
	}
	return nil
}

// String returns the level and the accepted age.
func (c Consistency) String() string {
	if c.MaxStaleness > 0 {
		return fmt.Sprintf("%s, %v", c.Level, c.MaxStaleness)
	}
	return c.Level
}

// query returns the query parameters for a read.
func (c Consistency) query() string {
	if c.MaxStaleness > 0 {
		return fmt.Sprintf("?consistency=%s&max_staleness=%v", c.Level, c.MaxStaleness)
	}
	return "?consistency=" + c.Level
}

// strong returns the query parameters for a read that must see all writes acknowledged before it. This is the level of
// the round, unless that is eventual.
func (c Consistency) strong() string {
	if c.Level == "eventual" {
		return "?consistency=linearizable"
	}
	return c.query()
}

// NodeArgs returns the flags of the nodes for a load.
func (c Consistency) NodeArgs() []string {
	// With this heartbeat timeout, a fault of about a second makes the leader lose its leadership.
	return []string{"--session-timeout", checker.SessionLife.String(), "--idempotency-window", checker.KeyLife.String(), "--heartbeat-timeout", "300ms"}
}
