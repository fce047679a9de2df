package server

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// A poller asks ten times as often as a roll call can finish.
func TestWaitingRequestsShareNextRollCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const duration = time.Second
		start := time.Now()
		handler := membersHandler(func() healthcheck.Membership {
			defer time.Sleep(duration)
			return healthcheck.Membership{Term: uint64(time.Since(start))} // says when the call began
		})

		var requests sync.WaitGroup
		for range 50 {
			requests.Go(func() {
				arrived := time.Since(start)
				w := httptest.NewRecorder()
				handler.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, healthcheck.PathMembers, nil))

				var m healthcheck.Membership
				if err := json.Unmarshal(w.Body.Bytes(), &m); err != nil {
					t.Error(err)
				}
				if began := time.Duration(m.Term); began < arrived {
					t.Errorf("the request at %v got the result of a roll call that began at %v", arrived, began)
				}
				if took := time.Since(start) - arrived; took > 2*duration {
					t.Errorf("the request at %v took %v, want at most two roll calls", arrived, took)
				}
			})
			time.Sleep(duration / 10)
		}
		requests.Wait()
	})
}
