package httpapi

import (
	"testing"
	"time"
)

func TestIdlePollsEndTogether(t *testing.T) {
	const ms = time.Millisecond
	epoch := time.Unix(1_800_000_000, 0)
	for _, tt := range []struct{ start, wait, want time.Duration }{
		{start: 0, wait: 3000 * ms, want: 3000 * ms},
		{start: 1, wait: 3000 * ms, want: 3000 * ms},
		{start: 49 * ms, wait: 3000 * ms, want: 3000 * ms},
		{start: 51 * ms, wait: 3000 * ms, want: 3050 * ms},
		{start: 10 * ms, wait: 1000 * ms, want: 1010 * ms},
	} {
		if got := pollDeadline(epoch.Add(tt.start), tt.wait).Sub(epoch); got != tt.want {
			t.Errorf("%+v: the poll ends at %v", tt, got)
		}
	}
}
