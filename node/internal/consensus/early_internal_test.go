package consensus

import (
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/kv"
)

// Until the format is raised, a member might ignore the leases of those that vote for it.
func TestLeaderIsNotReplacedEarlyWhileOlderMembersMayExist(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint64]bool{kv.Format8 - 1: false, kv.Format8: true} {
		g := &Group{fsm: fsm.New(nil)}
		g.fsm.Format.Store(format)
		if got := g.mayBeReplacedEarly(); got != want {
			t.Errorf("in format %d, mayBeReplacedEarly() = %v, want %v", format, got, want)
		}
	}
}
