package proxy

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// A timeout error should say which timeout expired and which setting controls it.
func TestErrorSaysWhichTimeoutExpired(t *testing.T) {
	t.Parallel()
	const s = time.Second
	now := time.Now()
	last := upstream.Result{Start: now, Deadline: now.Add(5 * s), Err: os.ErrDeadlineExceeded}
	last.Kind = retry.TimedOut

	for want, tt := range map[string]struct {
		target    string
		settings  Settings
		shortened shortening
	}{
		"5m0s (--backend-timeout)":                       {target: "/app", settings: Settings{BackendTimeout: 300 * s}},
		"2s (--backend-timeout)":                         {target: "/kv/a", settings: Settings{BackendTimeout: 2 * s, HoldTimeout: 10 * s}},
		"1m0s (--hold-timeout)":                          {target: "/kv/a", settings: Settings{BackendTimeout: 300 * s, HoldTimeout: 60 * s}},
		"30s (the timeout for a node's API":              {target: "/kv/a", settings: Settings{BackendTimeout: 300 * s, HoldTimeout: 10 * s}},
		"7s (the request's wait plus --backend-timeout)": {target: "/kv/a?wait=5s", settings: Settings{BackendTimeout: 2 * s}},
		"5s (half of the remaining --hold-timeout)":      {target: "/kv/a", shortened: forReplay, settings: Settings{BackendTimeout: 300 * s}},
		"15s (for retries under an Idempotency-Key)":     {target: "/kv/a", shortened: byKeyLifetime},
	} {
		p := classify(newHead("GET "+tt.target), &routing.View{IsDengine: true}, &tt.settings)
		f := failure{req: &request{plan: p, settings: &tt.settings}, last: last, summary: summary{shortened: tt.shortened}}
		got := f.attemptProblem().Message
		if !strings.Contains(got, "within "+want) {
			t.Errorf("timeout error = %q, want it to contain %q", got, want)
		}
	}
}
