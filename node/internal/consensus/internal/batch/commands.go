package batch

import (
	"slices"

	"github.com/dengine/dengine/node/internal/kv"
)

// Commands is a list of encoded commands to be appended to the log together. The zero value is an
// empty list.
type Commands struct {
	encoded []byte // the commands, after headerRoom
	count   int
	weight  int    // their size, plus a penalty for commands that are slow to apply
	format  uint64 // oldest format that supports all the operations
}

// headerRoom is left free before the commands, so that their buffer can become a log entry.
const headerRoom = kv.MaxHeaderBytes

// Add encodes cmd and appends it to the list. It returns false if that would exceed
// MaxEntryCommands or maxBytes. The first command is accepted regardless of its size.
func (c *Commands) Add(cmd *kv.Command, maxBytes int) bool {
	if c.count >= MaxEntryCommands {
		return false
	}

	if c.count == 0 {
		c.encoded = append(c.encoded[:0], make([]byte, headerRoom)...)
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
	c.format = max(c.format, cmd.Introduced())
	return true
}

// keyWeight is the extra weight of each key that a transaction may check or change. Applying an entry
// blocks reads, and takes longer for many short keys than for the same amount of values.
const keyWeight = 16

func extraWeight(cmd *kv.Command) int {
	if cmd.Txn == nil {
		return 0
	}

	changes := len(cmd.Txn.Changes)
	if slices.ContainsFunc(cmd.Txn.Changes, func(c kv.Change) bool { return c.Kind == kv.ChangeDeletePrefix }) {
		changes = kv.MaxTxnKeys
	}
	return keyWeight * (len(cmd.Txn.Checks) + changes)
}

// bytes returns the encoded commands.
func (c *Commands) bytes() []byte { return c.encoded[min(headerRoom, len(c.encoded)):] }

// Len returns the number of commands.
func (c *Commands) Len() int { return c.count }

// Reset empties the list but retains its buffer for reuse.
func (c *Commands) Reset() { *c = Commands{encoded: c.encoded[:0]} }
