package healthcheck_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/dengine/dengine/healthcheck"
)

// Patroni answers /primary with 200 for as long as it holds the leader lock.
func TestLockHolderIsPrimaryOnlyWhileItAcceptsWrites(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		state, role string
		replica     int // status of /replica
		want        string
	}{
		{"running", "primary", 503, "leader"},
		{"running", "master", 503, "leader"},
		{"running", "standby_leader", 503, "leader"},
		{"running", "replica", 200, "follower"},
		{"running", "replica", 503, "no role"}, // has the tag noloadbalance
		{"stopping", "primary", 503, "unanswered"},
		{"stopped", "primary", 503, "unanswered"},
		{"restarting", "primary", 503, "unanswered"},
		{"starting", "primary", 503, "unanswered"},
		{"start failed", "primary", 503, "unanswered"},
		{"crashed", "primary", 503, "unanswered"},
		{"unknown", "primary", 503, "unanswered"},
		{"Synced", "", 503, "leader"}, // another database
	} {
		addr := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/replica" {
				w.WriteHeader(tt.replica)
			}
			fmt.Fprintf(w, `{"state": %q, "role": %q}`, tt.state, tt.role)
		})

		report, err := checkOnce(t, addr, healthcheck.Checks{IsDatabase: true, ReplicaPath: "/replica"})
		if got := verdict(report, err); got != tt.want {
			t.Errorf("%s %s whose /replica returns %d is %s (error: %v), want %s", tt.state, tt.role, tt.replica, got, err, tt.want)
		}
	}
}
