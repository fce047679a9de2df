package proxy

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
)

// A timeout error should say which timeout expired and which setting controls it.
func TestErrorSaysWhichTimeoutExpired(t *testing.T) {
	t.Parallel()
	const s = time.Second
	now := time.Now()
	early := attempt{start: now, deadline: now.Add(5 * s), shortened: true}

	for want, x := range map[string]*exchange{
		"5m0s (--backend-timeout)":                       {isAppRequest: true, settings: &Settings{BackendTimeout: 300 * s}},
		"2s (--backend-timeout)":                         {settings: &Settings{BackendTimeout: 2 * s, HoldTimeout: 10 * s}},
		"1m0s (--hold-timeout)":                          {settings: &Settings{BackendTimeout: 300 * s, HoldTimeout: 60 * s}},
		"30s (the timeout for a node's API":              {settings: &Settings{BackendTimeout: 300 * s, HoldTimeout: 10 * s}},
		"7s (the request's wait plus --backend-timeout)": {pollWait: 5 * s, settings: &Settings{BackendTimeout: 2 * s}},
		"5s (half of the remaining --hold-timeout)":      {attempt: early, settings: &Settings{BackendTimeout: 300 * s}},
	} {
		x.attempt.err = os.ErrDeadlineExceeded
		got := x.attemptProblem(retry.Attempt{Kind: retry.TimedOut}).Message
		if !strings.Contains(got, "within "+want) {
			t.Errorf("timeout error = %q, want it to contain %q", got, want)
		}
	}
}
