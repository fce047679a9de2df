package storage

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

// A deletion that ran out of space would stop the node.
func TestRunningNodeDoesNotCompactWithoutSpace(t *testing.T) {
	t.Parallel()
	s := openTestStore(t, t.TempDir(), func(c *Config) {
		c.Raft = func() *raft.Raft { return new(raft.Raft) }
		c.MaxEntryBytes = 1 << 60 // makes any disk too full
	})

	if err := s.compact(); !errors.Is(err, ErrNoSpace) {
		t.Errorf("compact returned %v, want %v", err, ErrNoSpace)
	}
}
