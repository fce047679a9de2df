package transport

import (
	"testing"

	"github.com/hashicorp/raft"
)

func TestAppendFollowing(t *testing.T) {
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

	for _, c := range []struct {
		name       string
		from, have uint64 // first index and length of raft's original batch
		term, last uint64
		bytes      int
		want       int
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
		t.Run(c.name, func(t *testing.T) {
			var entries []*raft.Log
			for i := range c.have {
				entries = append(entries, log(c.from+i))
			}

			got := appendFollowing(entries, c.term, c.last, c.bytes, get)

			if len(got) != c.want {
				t.Errorf("batch has %d entries, want %d", len(got), c.want)
			}
			for i, e := range got {
				if want := c.from + uint64(i); e.Index != want {
					t.Errorf("batch[%d].Index = %d, want %d", i, e.Index, want)
				}
			}
		})
	}
}

func TestBoundBytes(t *testing.T) {
	t.Parallel()
	entry := func(n int) *raft.Log { return &raft.Log{Data: make([]byte, n)} }
	for _, c := range []struct {
		sizes []int
		want  int
	}{
		{nil, 0}, {[]int{200}, 1}, {[]int{50, 50}, 2}, {[]int{50, 51}, 1}, {[]int{200, 1}, 1}, {[]int{1, 1, 1, 98}, 3},
	} {
		var in []*raft.Log
		for _, n := range c.sizes {
			in = append(in, entry(n))
		}

		if got := len(boundBytes(in, 100)); got != c.want {
			t.Errorf("limitSize(sizes %v, 100) returned %d entries, want %d", c.sizes, got, c.want)
		}
	}
}
