package datadir

import (
	"testing"
	"time"
)

// A cluster must have a higher generation than its predecessor, even if the predecessor was created
// on a host with a fast clock.
func TestReplacementClusterCountsAsNewerDespiteClockSkew(t *testing.T) {
	t.Parallel()
	ahead := uint64(time.Now().Add(time.Hour).UnixMicro())
	prev := Identity{Cluster: "c", Generation: ahead}

	var next Identity
	SuccessorOf(prev.Lineage())(&next)

	if next.Generation <= ahead {
		t.Errorf("new cluster's generation number = %d, want more than its predecessor's %d", next.Generation, ahead)
	}
}
