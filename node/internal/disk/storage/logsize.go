package storage

import (
	"math"
	"sort"
)

// logSizeStep is the granularity of logSize in bytes. One mark is recorded per step.
const logSizeStep = 256 << 10

// logSize tracks the size of the log and of any suffix of it. Sizes are only accurate to within
// logSizeStep, because entries can be as small as 30 bytes and tracking each one would use too much
// memory.
type logSize struct {
	total uint64     // cumulative bytes appended, minus any truncated from the end
	marks []sizeMark // in index order, starting just before the first entry
}

// A sizeMark records the value of logSize.total just after the entry at index was added.
type sizeMark struct{ index, total uint64 }

// add accounts for a new entry and reports whether the log has grown by another logSizeStep.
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

// findMark returns the position of the last mark at or before index, or 0 if there is none.
func (s *logSize) findMark(index uint64) int {
	next := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index > index })
	return max(next-1, 0)
}

// after returns the total size of the entries after index.
func (s *logSize) after(index uint64) uint64 {
	if len(s.marks) == 0 {
		return 0
	}
	return s.total - s.marks[s.findMark(index)].total
}

// cutoff returns the lowest marked index that is followed by no more than the given number of
// bytes, or math.MaxUint64 if there is none.
func (s *logSize) cutoff(bytes uint64) (index uint64) {
	i := sort.Search(len(s.marks), func(i int) bool { return s.total-s.marks[i].total <= bytes })
	if i < len(s.marks) {
		return s.marks[i].index
	}
	return math.MaxUint64
}

// dropTo discards the entries up to and including index.
func (s *logSize) dropTo(index uint64) {
	s.marks = s.marks[s.findMark(index):]
}

// dropFrom discards the entry at index and everything after it.
func (s *logSize) dropFrom(index uint64) {
	next := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index >= index })
	s.marks = s.marks[:next]
	if next > 0 {
		s.total = s.marks[next-1].total
	}
}
