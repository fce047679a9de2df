package role

import (
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
)

func TestCatchUpPercentIncludesEntriesAndSnapshot(t *testing.T) {
	t.Parallel()
	snapshot := func(index uint64, got int64) *transport.IncomingSnapshot {
		a := &transport.IncomingSnapshot{Index: index, Size: 1000}
		a.Received.Store(got)
		return a
	}

	for _, tc := range []struct {
		name            string
		applied, commit uint64
		incoming        *transport.IncomingSnapshot
		want            int
	}{
		{"a new node", 0, 0, nil, 0},
		{"entries only", 40, 100, nil, 40},
		{"almost all entries", 9999, 10000, nil, 99},
		{"all entries", 100, 100, nil, 99},
		{"partial snapshot covering all entries", 0, 0, snapshot(100, 400), 40},
		{"partial snapshot covering half the entries", 0, 200, snapshot(100, 400), 20},
		{"snapshot received but not yet restored", 0, 200, snapshot(100, 1000), 50},
		{"more bytes than the snapshot's size", 0, 200, snapshot(100, 5000), 50},
		{"a restored snapshot", 100, 200, snapshot(100, 1000), 50},
	} {
		if got := catchUpPercent(tc.applied, tc.commit, tc.incoming); got != tc.want {
			t.Errorf("%s: catchUpPercent = %d, want %d", tc.name, got, tc.want)
		}
	}
}
