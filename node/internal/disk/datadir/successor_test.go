package datadir

import (
	"testing"
	"time"
)

// A cluster outranks its predecessor even if that was created on a host whose clock was ahead.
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
