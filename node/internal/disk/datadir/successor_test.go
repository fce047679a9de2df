package datadir

import (
	"testing"
	"time"
)

// A cluster must have a higher generation than its predecessor, even if the predecessor was created
// on a host with a fast clock.
func TestGenerationIncreasesDespiteClockSkew(t *testing.T) {
	t.Parallel()
	ahead := uint64(time.Now().Add(time.Hour).UnixMicro())
	prev := Identity{Cluster: "c", Generation: ahead}

	var next Identity
	SuccessorOf(prev.Lineage())(&next)

	if next.Generation <= ahead {
		t.Errorf("generation = %d, want more than %d", next.Generation, ahead)
	}
}
