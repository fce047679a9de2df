package datadir

import (
	"testing"
	"time"
)

// A cluster must have a higher generation than its predecessor, even if the predecessor was created
// on a host with a fast clock.
func TestGenerationExceedsThePredecessors(t *testing.T) {
	t.Parallel()
	ahead := uint64(time.Now().Add(time.Hour).UnixMicro())
	before := Identity{Cluster: "c", Generation: ahead}

	var next Identity
	SuccessorOf(before.Lineage())(&next)

	if next.Generation <= ahead {
		t.Errorf("generation = %d, want more than %d", next.Generation, ahead)
	}
}
