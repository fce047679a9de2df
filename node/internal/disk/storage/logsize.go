package storage

import (
	"math"
	"sort"
)

// logSizeStep is the precision of logSize in bytes: it keeps one mark for each step.
const logSizeStep = 256 << 10

// logSize tracks the size of the log, and of the part of the log after any index. The sizes are
// exact to within one step: remembering the size of every entry would take too much memory, since
// entries can have as few as 30 bytes.
type logSize struct {
	total uint64     // bytes of all entries that were ever added, without those removed from the end
	marks []sizeMark // ascending; the first is for the entry before the log
}

// sizeMark records what total was when the entry at index had been added.
type sizeMark struct{ index, total uint64 }

// add counts the next entry of the log, and reports whether the log has grown by another step.
func (s *logSize) add(index, bytes uint64) bool {
	if len(s.marks) == 0 {
		s.marks = append(s.marks, sizeMark{index - 1, s.total})
	}
	s.total += bytes
	if s.total-s.marks[len(s.marks)-1].total < logSizeStep {
		return false
	}
	s.marks = append(s.marks, sizeMark{index, s.total})
	return true
}

// markOf returns the position of the last mark that is not after index, or 0 if there is none.
func (s *logSize) markOf(index uint64) int {
	next := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index > index })
	return max(next-1, 0)
}

// after returns the size of the entries after index.
func (s *logSize) after(index uint64) uint64 {
	if len(s.marks) == 0 {
		return 0
	}
	return s.total - s.marks[s.markOf(index)].total
}

// cutoff returns the first known index after which at most the given number of bytes remain, or the
// maximum if no known index is high enough.
func (s *logSize) cutoff(bytes uint64) (index uint64) {
	i := sort.Search(len(s.marks), func(i int) bool { return s.total-s.marks[i].total <= bytes })
	if i < len(s.marks) {
		return s.marks[i].index
	}
	return math.MaxUint64
}

// dropTo removes the entries up to and including index.
func (s *logSize) dropTo(index uint64) {
	s.marks = s.marks[s.markOf(index):]
}

// dropFrom removes the entries from index on.
func (s *logSize) dropFrom(index uint64) {
	next := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index >= index })
	s.marks = s.marks[:next]
	if next > 0 {
		s.total = s.marks[next-1].total
	}
}
