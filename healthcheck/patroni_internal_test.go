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
		p := newPatroniChecker(newHTTPClient(newEndpoint("db:8008", Checks{})))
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

// A backend that returns 200 on both paths is being promoted, so it is treated as a replica for up
// to promotionTimeout.
func TestBackendCountsAsReplicaWhileBecomingPrimary(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c patroniChecker
		for _, step := range []struct {
			when                     string
			after                    time.Duration
			alsoReplica, wantPrimary bool
		}{
			{"during a promotion", 0, true, false},
			{"after it", time.Minute, false, true},
			{"during a second promotion", time.Minute, true, false},
			{"just before promotionTimeout", promotionTimeout - 1, true, false},
			{"after promotionTimeout", 1, true, true},
		} {
			<-time.After(step.after)
			r := c.delayPromotion(Report{Primary: true, Replica: step.alsoReplica, Ready: true})

			if r.Primary != step.wantPrimary {
				t.Errorf("%s: Primary = %t, want %t", step.when, r.Primary, step.wantPrimary)
			}
			if r.Replica == step.wantPrimary {
				t.Errorf("%s: Replica = %t, want %t", step.when, r.Replica, !step.wantPrimary)
			}
			if !r.Ready {
				t.Errorf("%s: the backend is not ready", step.when)
			}
		}
	})
}
