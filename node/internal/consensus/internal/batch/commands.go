package batch

import (
	"slices"

	"github.com/dengine/dengine/node/internal/kv"
)

// Commands is a list of encoded commands that enter the log together. The zero value is empty.
type Commands struct {
	encoded []byte
	count   int
	weight  int    // the length of encoded, or more if the commands take long to apply
	format  uint64 // that introduced the newest of their operations
}

// Add encodes and adds a command. It reports whether there was room: at most MaxEntryCommands
// commands and maxBytes bytes are allowed. The first command may be longer.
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

// prefixWeight weights a prefix delete by the keys it may touch. This way a log entry holds few such
// commands, and reads do not wait long while it is applied.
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

// Reset removes all commands, and keeps their memory for new ones.
func (c *Commands) Reset() { *c = Commands{encoded: c.encoded[:0]} }
