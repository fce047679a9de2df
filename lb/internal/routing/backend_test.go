package routing

import "testing"

func TestBackendIsNoLongerMarkedHungOnceItResponds(t *testing.T) {
	t.Parallel()
	var o outlierDetector
	wantHung := func(want bool) {
		t.Helper()
		if o.hung.Load() != want {
			t.Errorf("backend's hung flag = %v, want %v", !want, want)
		}
	}

	before := o.Responses.Load()
	o.RecordResponse()
	o.MarkHung(before) // the backend has responded since, so it is merely slow
	wantHung(false)

	o.MarkHung(o.Responses.Load())
	wantHung(true)

	o.RecordResponse()
	wantHung(false)
}
