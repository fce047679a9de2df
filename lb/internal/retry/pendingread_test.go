package retry

import (
	"testing"
	"time"
)

func TestReadFailsOverOnlyFromHungOrUnusableBackend(t *testing.T) {
	t.Parallel()
	const s = time.Second
	for name, c := range map[string]struct {
		in   PendingRead
		want Step
	}{
		"just sent":                        {PendingRead{HasAlternative: true, Age: s / 10, Idle: s / 10}, StepWait},
		"slow, but answers other requests": {PendingRead{HasAlternative: true, Age: 9 * s, Idle: s / 10}, StepWait},
		"no responses at all":              {PendingRead{HasAlternative: true, Age: s / 2, Idle: s / 2}, StepProbe},
		"probed just now":                  {PendingRead{HasAlternative: true, Age: s, Idle: s, ProbeAge: s / 10}, StepWait},
		"no response to the probe":         {PendingRead{HasAlternative: true, Age: s, Idle: s, ProbeAge: s / 2}, StepHung},
		"no response, no alternative":      {PendingRead{Age: s, Idle: s, ProbeAge: s / 2}, StepWait},
		"old read, backend briefly idle":   {PendingRead{HasAlternative: true, Age: 20 * s, Idle: s, ProbeAge: s / 2}, StepWait},
		"old read, backend long idle":      {PendingRead{HasAlternative: true, Age: 20 * s, Idle: 5 * s, ProbeAge: 3 * s}, StepHung},
		"fails its checks":                 {PendingRead{Unusable: true, HasAlternative: true}, StepFailOver},
		"fails its checks while sending":   {PendingRead{Unusable: true, Receiving: true, Age: s, Idle: s / 10}, StepWait},
		"fails its checks, stops sending":  {PendingRead{Unusable: true, Receiving: true, Age: s, Idle: s}, StepFailOver},
		"fails its checks, no alternative": {PendingRead{Unusable: true}, StepFailOver},
	} {
		c.in.AttemptTimeout = s
		if got := c.in.Next(); got != c.want {
			t.Errorf("%s: action for the pending read = %d, want %d", name, got, c.want)
		}
	}
}
