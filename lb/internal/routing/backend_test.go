package routing

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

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

func TestBackendIsAnsweringOnlyShortlyAfterACheck(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var be Backend
		check := func(when string, want bool) {
			t.Helper()
			if got := be.isAnswering(); got != want {
				t.Errorf("%s: isAnswering() = %t, want %t", when, got, want)
			}
		}
		check("before the first check", false)

		be.trackResponsiveness(healthcheck.Up, time.Now())
		time.Sleep(time.Second)
		check("a second after an answer", true)

		time.Sleep(time.Second)
		check("while a check is waiting for a long timeout", false)

		be.trackResponsiveness(healthcheck.Refused, time.Now())
		check("after a check was refused", false)

		be.trackResponsiveness(healthcheck.Up, time.Now())
		be.trackResponsiveness(healthcheck.TimedOut, time.Now())
		check("after a check has timed out", false)
	})
}
