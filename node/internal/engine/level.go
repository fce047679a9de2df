package engine

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Level is the consistency of a read. The constants are in order from the strongest to the weakest.
// Unless Config.WeakerReads is set, no read can ask for a weaker level than Config.ReadLevel.
type Level uint8

const (
	// LevelDefault is Config.ReadLevel.
	LevelDefault Level = iota
	// Linearizable reads see every write that any node acknowledged before the read began (Herlihy
	// and Wing, 1990). They do not depend on clocks.
	Linearizable
	// Lease reads are served as Linearizable ones. Nodes have no leases, because a lease would delay
	// the replacement of a crashed leader.
	Lease
	// Eventual reads see a committed state of this node. ReadOptions.MaxStaleness limits the age of
	// this state.
	Eventual
)

var levelNames = [...]string{"default", "linearizable", "lease", "eventual"}

// LevelNames returns the names of the levels, for clients and settings.
func LevelNames() []string { return levelNames[Linearizable:] }

// ParseLevel returns the level with this name.
func ParseLevel(name string) (Level, error) {
	if i := slices.Index(levelNames[:], name); i >= int(Linearizable) {
		return Level(i), nil
	}
	// The clone lets callers keep name on the stack.
	return 0, fmt.Errorf("consistency %q: want %s", strings.Clone(name), strings.Join(LevelNames(), " or "))
}

// String implements fmt.Stringer.
func (l Level) String() string {
	if int(l) >= len(levelNames) {
		return fmt.Sprintf("level %d", uint8(l))
	}
	return levelNames[l]
}

// ReadOptions states which state a read must see. The zero value asks for Config.ReadLevel.
type ReadOptions struct {
	Level Level
	// MinIndex makes the read wait until this node has applied this log index. After the read timeout,
	// 2 seconds by default, the read fails with ErrBehind. With the Index of a Result, a client reads
	// its own write on any node.
	MinIndex uint64
	// MaxStaleness limits the age of the state that an Eventual read sees: the state includes every
	// write that was acknowledged longer ago. If this node cannot confirm that, the read waits for
	// a read index. If that wait fails, the error is ErrTooStale. 0: no limit.
	MaxStaleness time.Duration
}
