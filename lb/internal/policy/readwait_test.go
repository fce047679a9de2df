package policy

import (
	"testing"
	"time"
)

func TestReadWait(t *testing.T) {
	t.Parallel()
	const s = time.Second
	for name, c := range map[string]struct {
		in   ReadWait
		want Step
	}{
		"just sent":                        {ReadWait{HasAlternative: true, Age: s / 10, Silence: s / 10}, StepWait},
		"slow, but answers other requests": {ReadWait{HasAlternative: true, Age: 9 * s, Silence: s / 10}, StepWait},
		"no responses at all":              {ReadWait{HasAlternative: true, Age: s / 2, Silence: s / 2}, StepProbe},
		"probed just now":                  {ReadWait{HasAlternative: true, Age: s, Silence: s, ProbeAge: s / 10}, StepWait},
		"no response to the probe":         {ReadWait{HasAlternative: true, Age: s, Silence: s, ProbeAge: s / 2}, StepHung},
		"no response, no alternative":      {ReadWait{Age: s, Silence: s, ProbeAge: s / 2}, StepWait},
		"old read, backend briefly idle":   {ReadWait{HasAlternative: true, Age: 20 * s, Silence: s, ProbeAge: s / 2}, StepWait},
		"old read, backend long idle":      {ReadWait{HasAlternative: true, Age: 20 * s, Silence: 5 * s, ProbeAge: 3 * s}, StepHung},
		"fails its checks":                 {ReadWait{Unusable: true, HasAlternative: true}, StepLeave},
		"fails its checks, no alternative": {ReadWait{Unusable: true}, StepLeave},
	} {
		c.in.AttemptTimeout = s
		if got := c.in.Next(); got != c.want {
			t.Errorf("%s: next step = %d, want %d", name, got, c.want)
		}
	}
}
