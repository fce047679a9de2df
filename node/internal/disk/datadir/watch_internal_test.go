package datadir

import "testing"

func TestMissingFileIsOnlyReportedIfStillListed(t *testing.T) {
	t.Parallel()
	d, err := Open(t.TempDir(), "n1")
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	w, err := d.Watch()
	if err != nil {
		t.Fatal(err)
	}

	if w.check(func() []File { return []File{{Name: "needed"}} }) == nil {
		t.Error("a missing file went unnoticed")
	}

	name := "segment"
	moveOn := func() []File {
		name += "+"
		return []File{{Name: name}}
	}
	if err := w.check(moveOn); err != nil {
		t.Errorf("check returned %v for a file that was no longer needed", err)
	}
}
