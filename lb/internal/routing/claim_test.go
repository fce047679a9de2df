package routing

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"go.uber.org/zap"
)

// Each history lists the results of health checks, after which b must be the leader.
func TestRestartedPrimaryDoesNotDisplaceHealthyOne(t *testing.T) {
	t.Parallel()
	observations := map[string]healthcheck.Observation{
		"primary":  {Up: true, Report: healthcheck.Report{Primary: true, Ready: true}},
		"replica":  {Up: true, Report: healthcheck.Report{Replica: true, Following: true, Ready: true}},
		"follower": {Up: true, Report: healthcheck.Report{Replica: true, Ready: true}}, // the replica path does not exist
		"neither":  {Err: healthcheck.NoRoleError("503")},
		"refused":  {Err: syscall.ECONNREFUSED},
		"silent":   {Err: os.ErrDeadlineExceeded},
	}

	for name, history := range map[string]string{
		"restart":                      "a=primary b=replica a=neither b=primary a=primary",
		"restart of the whole host":    "a=primary b=replica a=refused b=primary a=neither a=primary",
		"restart without replica path": "a=primary b=neither a=neither b=primary a=primary",
		"restart with only /primary":   "a=primary b=follower a=follower b=primary a=primary",
		"restart before the promotion": "a=primary b=replica a=neither a=primary b=primary",
		"replica restarts as primary":  "a=replica b=primary a=refused a=neither a=primary",
		"new backend is a primary":     "b=primary a=primary",
		"two restarts":                 "c=primary b=primary c=neither a=primary",
		"resumes after a pause":        "a=primary b=replica a=silent b=primary a=primary",

		"promotion":                      "a=primary b=replica b=primary",
		"promotion without replica path": "a=primary b=neither b=primary",
		"promotion after a failed check": "a=primary b=replica b=neither b=primary",
		"promotion after a demotion":     "b=primary a=replica b=neither a=primary b=replica b=primary",
		"incumbent steps down":           "b=primary a=neither b=neither a=primary b=primary a=neither",
		"incumbent pauses":               "b=primary a=neither b=neither a=primary b=primary a=silent a=primary",
	} {
		cfg := threeBackends()
		cfg.Checks.PrimaryPath = healthcheck.PathPrimary
		r := New(t.Context(), cfg, zap.NewNop())
		for event := range strings.FieldsSeq(history) {
			backend, state, _ := strings.Cut(event, "=")
			r.observe(r.backends[backend[0]-'a'], nil, observations[state])
		}

		v := r.View()
		if got := v.Leader().Name(); got != "b" {
			t.Errorf("%s: leader = %q, want b", name, got)
		}
		if v.IsFormerPrimary(r.backends[1]) {
			t.Errorf("%s: the connections to b would be closed", name)
		}
	}
}
