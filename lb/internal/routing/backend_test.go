package routing

import "testing"

func TestOutlier(t *testing.T) {
	t.Parallel()
	var s outlier
	hangs := func(want bool) {
		t.Helper()
		if s.hangs.Load() != want {
			t.Errorf("hung = %v, want %v", !want, want)
		}
	}

	before := s.Responses.Load()
	s.NoteResponse()
	s.MarkHung(before) // the backend has responded since, so it is merely slow
	hangs(false)

	s.MarkHung(s.Responses.Load())
	hangs(true)

	s.NoteResponse()
	hangs(false)
}
