package batch

import "github.com/dengine/dengine/node/internal/kv"

// Commands is a list of encoded commands that enter the log together. The zero value is empty.
type Commands struct {
	encoded []byte
	count   int
	format  uint64 // that introduced the newest of their operations
}

// Add encodes and adds a command. It reports whether there was room: at most MaxEntryCommands commands and maxBytes
// bytes are allowed. The first command may be longer.
func (c *Commands) Add(cmd *kv.Command, maxBytes int) bool {
	if c.count >= MaxEntryCommands {
		return false
	}
	size := len(c.encoded)
	c.encoded = kv.AppendCommand(c.encoded, cmd)
	if c.count > 0 && len(c.encoded) > maxBytes {
		c.encoded = c.encoded[:size]
		return false
	}
	c.count++
	c.format = max(c.format, cmd.Op.Introduced())
	return true
}

// Len returns the number of commands.
func (c *Commands) Len() int { return c.count }

// Reset removes all commands, and keeps their memory for new ones.
func (c *Commands) Reset() { *c = Commands{encoded: c.encoded[:0]} }
