package storage

import "testing"

// Sizes should stay accurate to within a step as entries are appended and then removed from either
// end.
func TestLogSizeTracksAppendsAndDeletes(t *testing.T) {
	t.Parallel()
	var s logSize
	sizes := make(map[uint64]uint64) // exact entry sizes, by index
	first, last := uint64(1), uint64(0)
	add := func(n int, bytes uint64) {
		for range n {
			last++
			sizes[last] = bytes
			s.add(last, bytes)
		}
	}

	check := func(when string) {
		t.Helper()
		var want uint64 // size of the entries after index
		for index := last; index+1 >= first; index-- {
			if got := s.after(index); got < want || got > want+2*logSizeStep {
				t.Fatalf("%s: the entries after index %d (last index %d) are counted as %d bytes, want about %d", when, index, last, got, want)
			}
			if got := s.cutoff(want); index >= first && got != ^uint64(0) && got < index {
				t.Fatalf("%s: the log would be cut at index %d to keep %d bytes, want index %d or later", when, got, want, index)
			}
			want += sizes[index]
			if index == 0 {
				break
			}
		}
	}

	check("empty")
	add(5000, 200)
	check("small entries")
	add(40, 1<<20)
	check("large entries")

	first = 3001
	s.dropTo(3000)
	check("oldest entries removed")

	last = 5020
	s.dropFrom(5021)
	check("newest entries removed")
	add(3000, 300)
	check("more small entries")

	s.dropFrom(first)
	first = last + 1
	if s.after(0) != 0 {
		t.Errorf("an empty log has %d bytes, want 0", s.after(0))
	}

	last += 1000 // simulate installing a snapshot
	first = last + 1
	add(10, 1<<20)
	check("new entries after a gap")
}
