package engine

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Level is the consistency level of a read. The constants are ordered from strongest to weakest. A
// read can only request a weaker level than Config.ReadLevel if Config.WeakerReads is set.
type Level uint8

const (
	// LevelDefault selects Config.ReadLevel.
	LevelDefault Level = iota
	// Linearizable reads see every write that any node acknowledged before the read started
	// (Herlihy and Wing, 1990). They do not depend on clocks.
	Linearizable
	// Lease is treated as Linearizable. Reads never rely on a leader lease, because that would
	// delay failover after a crash.
	Lease
	// Eventual reads see this node's committed state, which may be stale. Use
	// ReadOptions.MaxStaleness to limit its age.
	Eventual
)

var levelNames = [...]string{"default", "linearizable", "lease", "eventual"}

// LevelNames returns the level names that are accepted in requests and settings.
func LevelNames() []string { return levelNames[Linearizable:] }

// ParseLevel returns the level with the given name.
func ParseLevel(name string) (Level, error) {
	if i := slices.Index(levelNames[:], name); i >= int(Linearizable) {
		return Level(i), nil
	}
	// Clone name so that it does not escape to the heap.
	return 0, fmt.Errorf("consistency %.100q: want %s", strings.Clone(name), strings.Join(LevelNames(), " or "))
}

// String implements fmt.Stringer.
func (l Level) String() string {
	if int(l) >= len(levelNames) {
		return fmt.Sprintf("level %d", uint8(l))
	}
	return levelNames[l]
}

// ReadOptions specifies how up to date a read must be. The zero value uses Config.ReadLevel.
type ReadOptions struct {
	Level Level
	// MinIndex makes the read wait until this node has applied the given log index, or fail with
	// ErrBehind after the read timeout (2 seconds by default). A client can set it to Result.Index
	// to read its own writes on any node.
	MinIndex uint64
	// MaxStaleness guarantees that an Eventual read sees every write acknowledged more than this
	// long ago. If the node cannot confirm that locally, the read waits for a read index, and fails
	// with ErrTooStale if it cannot get one. Zero means no limit.
	MaxStaleness time.Duration
}
