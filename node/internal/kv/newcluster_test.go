package kv_test

import (
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// Each cluster's revisions are above those of the one before, however soon it follows and whether it
// starts empty or from a backup.
func TestRevisionsKeepIncreasingWhenClusterIsRecreated(t *testing.T) {
	t.Parallel()
	now := uint64(1.8e15)
	var last uint64
	write := func(what string, m *kv.Machine) {
		t.Helper()
		entry := &kv.Entry{WallTime: now, Commands: []kv.Command{put("lock", what)}}
		rev := m.Apply(m.Index()+1, m.Term(), entry, nil)[0].Rev
		if rev <= last {
			t.Errorf("%s: revision = %d, want more than %d", what, rev, last)
		}
		last = rev
		now += 1e6
	}

	original := new(kv.Machine)
	write("original", original)
	saved := roundTrip(t, original)
	write("after the backup", original)

	for _, what := range []string{"first restore", "second restore"} {
		m := roundTrip(t, saved)
		m.BeginNewCluster(now)
		write(what, m)
	}

	empty := new(kv.Machine)
	write("empty cluster", empty)
	saved = roundTrip(t, empty)
	write("after the backup", empty)

	now = 1
	saved.BeginNewCluster(now)
	write("restore with a wrong clock", saved)
}
