package batch

import (
	"slices"

	"github.com/dengine/dengine/node/internal/kv"
)

// Commands is a list of encoded commands to be appended to the log together. The zero value is an
// empty list.
type Commands struct {
	encoded []byte
	count   int
	weight  int    // len(encoded), plus a penalty for commands that are slow to apply
	format  uint64 // oldest format that supports all the operations
}

// Add encodes cmd and appends it to the list. It returns false if that would exceed
// MaxEntryCommands or maxBytes. The first command is accepted regardless of its size.
func (c *Commands) Add(cmd *kv.Command, maxBytes int) bool {
	if c.count >= MaxEntryCommands {
		return false
	}

	size := len(c.encoded)
	c.encoded = kv.AppendCommand(c.encoded, cmd)
	weight := c.weight + len(c.encoded) - size + extraWeight(cmd)
	if c.count > 0 && weight > maxBytes {
		c.encoded = c.encoded[:size]
		return false
	}

	c.count++
	c.weight = weight
	c.format = max(c.format, cmd.Op.Introduced())
	return true
}

// prefixWeight is the extra weight of a prefix delete, based on how many keys it may touch. It
// limits the number of prefix deletes per log entry so that applying the entry doesn't block reads
// for long.
const prefixWeight = 16 * kv.MaxTxnKeys

func extraWeight(cmd *kv.Command) int {
	deletesPrefix := func(c kv.Change) bool { return c.Kind == kv.ChangeDeletePrefix }
	if cmd.Txn != nil && slices.ContainsFunc(cmd.Txn.Changes, deletesPrefix) {
		return prefixWeight
	}
	return 0
}

// Len returns the number of commands.
func (c *Commands) Len() int { return c.count }

// Reset empties the list but retains its buffer for reuse.
func (c *Commands) Reset() { *c = Commands{encoded: c.encoded[:0]} }
