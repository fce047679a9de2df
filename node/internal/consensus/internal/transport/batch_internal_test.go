package transport

import (
	"testing"

	"github.com/hashicorp/raft"
)

func TestReplicationBatchIsFilledUpToItsLimits(t *testing.T) {
	t.Parallel()
	log := func(i uint64) *raft.Log {
		return &raft.Log{Index: i, Term: 1 + i/1500, Data: make([]byte, 100)}
	}
	get := func(i uint64, e *raft.Log) error {
		if i > 2900 {
			return raft.ErrLogNotFound
		}
		*e = *log(i)
		return nil
	}

	for _, tc := range []struct {
		name        string
		from, count uint64 // first index and length of raft's original batch
		term, last  uint64
		maxBytes    int
		want        int
	}{
		{"extends to the end of the log", 1, 8, 9, 40, 1 << 20, 40},
		{"no more entries", 1, 8, 9, 8, 1 << 20, 8},
		{"stops at maxBytes", 1, 8, 9, 2000, 5000, 50},
		{"batch already full", 1, 8, 9, 2000, 100, 8},
		{"stops at maxEntries", 1, 8, 9, 2000, 1 << 20, maxEntries},
		{"stops at a later term", 1490, 2, 1, 2000, 1 << 20, 10},
		{"stops at a read error", 2890, 1, 9, 4000, 1 << 20, 11},
		{"a heartbeat stays empty", 1, 0, 9, 2000, 1 << 20, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var entries []*raft.Log
			for i := range tc.count {
				entries = append(entries, log(tc.from+i))
			}

			got := extendBatch(entries, tc.term, tc.last, tc.maxBytes, get)

			if len(got) != tc.want {
				t.Errorf("batch has %d entries, want %d", len(got), tc.want)
			}
			for i, e := range got {
				if want := tc.from + uint64(i); e.Index != want {
					t.Errorf("batch[%d].Index = %d, want %d", i, e.Index, want)
				}
			}
		})
	}
}

func TestReplicationBatchIsTrimmedToByteLimit(t *testing.T) {
	t.Parallel()
	entry := func(n int) *raft.Log { return &raft.Log{Data: make([]byte, n)} }
	for _, tc := range []struct {
		sizes []int
		want  int
	}{
		{nil, 0}, {[]int{200}, 1}, {[]int{50, 50}, 2}, {[]int{50, 51}, 1}, {[]int{200, 1}, 1}, {[]int{1, 1, 1, 98}, 3},
	} {
		var in []*raft.Log
		for _, n := range tc.sizes {
			in = append(in, entry(n))
		}

		if got := len(limitSize(in, 100)); got != tc.want {
			t.Errorf("limitSize(sizes %v, 100) returned %d entries, want %d", tc.sizes, got, tc.want)
		}
	}
}
