package datadir

import (
	"errors"
	"os"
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

// The old log is incomplete without its journal, which the successor would overwrite.
func TestSuccessorArchivesJournal(t *testing.T) {
	t.Parallel()
	d, err := Open(t.TempDir(), "n1")
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if err := errors.Join(os.WriteFile(d.File(JournalFile), nil, 0o600), os.Mkdir(d.File(SegmentsDir), 0o700)); err != nil {
		t.Fatal(err)
	}

	cluster, err := d.BecomeNewCluster("n1", []Predecessor{{}}, func(*Dir) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{JournalFile, SegmentsDir} {
		if _, err := os.Stat(d.File(archivePrefix + cluster[:8] + "/" + name)); err != nil {
			t.Errorf("%s was not archived: %v", name, err)
		}
	}
}
