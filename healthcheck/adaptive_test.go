package healthcheck_test

import (
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// An inflated timeout would delay every failover from an unresponsive node.
func TestAdaptiveTimeoutFollowsRecentResponseTimes(t *testing.T) {
	t.Parallel()
	const ms, configured = time.Millisecond, 300 * time.Millisecond
	for name, tt := range map[string]struct {
		responses []time.Duration
		want      time.Duration
	}{
		"no responses":        {nil, configured},
		"fast responses":      {slices.Repeat([]time.Duration{75 * ms}, 100), configured},
		"slow response":       {[]time.Duration{ms, 500 * ms}, 2000 * ms},
		"many slow responses": {slices.Repeat([]time.Duration{500 * ms}, 100), 2000 * ms},
		"very slow response":  {[]time.Duration{time.Minute}, 10 * time.Second},
		"one fast response":   {[]time.Duration{500 * ms, ms}, 1500 * ms},
		"recovered":           {[]time.Duration{500 * ms, ms, ms, ms, ms, ms, ms, ms}, configured},
	} {
		var timeout healthcheck.AdaptiveTimeout
		for _, took := range tt.responses {
			timeout.Observe(took)
		}
		if got := timeout.Raise(configured); got != tt.want {
			t.Errorf("%s: timeout = %v, want %v", name, got, tt.want)
		}
	}
}
