// Package workload implements the clients for a chaos round. They run all workloads at a steady
// rate, both through the balancer and directly against each node, and record every operation.
// Package checker validates the resulting history.
//
// # Adding a workload
//
// Write join and last in this package, a checker in test/chaos/checker with a table of good and bad
// histories, and a line in all (workload.go). "make chaos-broken" runs each workload against
// deliberately broken nodes.
//
// If the workload cannot detect some of those defects, list them in nodeDefects (broken_test.go).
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

// A workload generates one pattern of operations on its own set of keys.
type workload interface {
	// newAction returns a function that performs one or a few operations as client c.
	newAction(c *client) (act func())

	// finalReads returns the keys and prefixes to read back after the clients have stopped.
	finalReads() (keys, prefixes []string)
}

// A keyspace generates the keys for one workload.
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

// groups returns the prefixes of the first n key groups.
func (s keyspace) groups(n int) (out []string) {
	for i := range n {
		out = append(out, s.group(i))
	}
	return out
}

func (s keyspace) group(n int) string { return s.key(n) + "-" }

// A namedWorkload pairs a workload with its name, weight and checker.
type namedWorkload struct {
	name   string
	weight int // relative probability of being chosen
	workload
	check func(history.History) *checker.Finding
}

func (l *Load) allWorkloads() []namedWorkload {
	keysFor := func(name string) keyspace { return keyspace{l, l.prefix + name + "-"} }
	checkRegisters := func(h history.History) *checker.Finding { return checker.Registers(h, l.reads.MaxStaleness) }
	checkMirrors := func(h history.History) *checker.Finding { return checker.Watches(h, l.Copies()) }

	return []namedWorkload{
		{"registers", 40, registers{keysFor("registers")}, checkRegisters},
		{"counters", 14, counters{keysFor("counters")}, checker.Counters},
		{"bank", 12, bank{keysFor("bank")}, checker.Bank},
		{"set", 12, set{keysFor("set")}, checker.Set},
		{"lists", 8, lists{keysFor("lists")}, checker.Lists},
		{"ladders", 10, &ladders{keyspace: keysFor("ladders")}, checker.Ladders},
		{"mirrors", 10, mirrors{keysFor("mirrors")}, checkMirrors},
		{"deduplication", 4, deduplication{keysFor("deduplication")}, checker.Deduplication},
		{"locks", 5, locks{keysFor("locks")}, checker.Locks},
		{"txns", 10, txns{txnKeyspace{keysFor("txns")}}, checker.Transactions},
		{"routes", 14, routes{txnKeyspace{keysFor("routes")}}, checker.Transactions},
	}
}

// Names returns the workload names that are valid in Profile.Workloads.
func Names() []string {
	var out []string
	for _, w := range new(Load).allWorkloads() {
		out = append(out, w.name)
	}
	return out
}

// Profile configures the size and rate of a Load. All numbers must be positive unless noted
// otherwise.
type Profile struct {
	Registers       int
	BalancerClients int
	ClientsPerNode  int
	PerSecond       int      // limit on actions across all clients; an action is one request or a few dependent ones
	Workloads       []string // if empty, all workloads run

	// ReconnectOneIn makes every nth client close its connection after each action. If zero, all
	// clients reuse their connections.
	ReconnectOneIn int
}

// DefaultProfile returns a profile that generates about 900 operations per second.
func DefaultProfile() Profile {
	return Profile{Registers: 24, BalancerClients: 6, ClientsPerNode: 3, PerSecond: 900, ReconnectOneIn: 4}
}

// Validate returns an error if p selects an unknown workload.
func (p Profile) Validate() error {
	for _, name := range p.Workloads {
		if known := Names(); !slices.Contains(known, name) {
			return fmt.Errorf("unknown workload %q: want one of %s", name, strings.Join(known, ", "))
		}
	}
	return nil
}

// Consistency is the guarantee that reads request and are checked against.
type Consistency struct {
	Level string // "linearizable", "lease" or "eventual"

	// MaxStaleness bounds the age of eventual reads. If zero, reads are unbounded but are still
	// checked for linearizability. That is expected to fail, which is useful for testing the
	// checker.
	MaxStaleness time.Duration
}

// Validate checks that the level is known and compatible with MaxStaleness.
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

// String returns the level, followed by the staleness bound if there is one.
func (c Consistency) String() string {
	if c.MaxStaleness > 0 {
		return fmt.Sprintf("%s, %v", c.Level, c.MaxStaleness)
	}
	return c.Level
}

// query returns the query string for a read.
func (c Consistency) query() string {
	if c.MaxStaleness > 0 {
		return fmt.Sprintf("?consistency=%s&max_staleness=%v", c.Level, c.MaxStaleness)
	}
	return "?consistency=" + c.Level
}

// strongQuery returns the query string for a read that must see all previously acknowledged writes.
// It is like query but upgrades eventual reads to linearizable.
func (c Consistency) strongQuery() string {
	if c.Level == "eventual" {
		return "?consistency=linearizable"
	}
	return c.query()
}

// NodeArgs returns the node flags that the workloads rely on.
func (c Consistency) NodeArgs() []string {
	return []string{
		"--session-timeout", checker.SessionTTL.String(),
		"--idempotency-window", checker.IdempotencyKeyTTL.String(),
		"--heartbeat-timeout", "300ms", // short enough for a fault of about a second to depose the leader
	}
}
