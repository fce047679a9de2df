package healthcheck

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func TestRestartingDatabaseServesWhilePatroniCanQueryIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := NewProber("db:8008", Checks{IsDatabase: true})
		for i, step := range []struct {
			after       time.Duration
			state       string
			queried     bool
			wantRunning bool
		}{
			{0, "running", true, true},
			{time.Minute, "restarting", true, false}, // the checkpoint may be short
			{500 * time.Millisecond, "restarting", true, false},
			{500 * time.Millisecond, "restarting", true, true},
			{time.Minute, "restarting", false, false},
			{0, "starting", false, false},
			{0, "starting", true, true},
			{0, "restarting", true, false}, // another restart
			{time.Minute, "stopping", true, false},
		} {
			<-time.After(step.after)
			body := fmt.Appendf(nil, `{"state": %q}`, step.state)
			if step.queried {
				body = fmt.Appendf(nil, `{"state": %q, "postmaster_start_time": "2027-01-05 10:00:00+00:00"}`, step.state)
			}

			err := p.checkRunning(response{Response: &http.Response{StatusCode: http.StatusOK}, body: body})
			if running := err == nil; running != step.wantRunning {
				t.Errorf("step %d, %s: running = %v, want %v", i, body, running, step.wantRunning)
			}
		}
	})
}
