package proxy

import (
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/upstream"
)

func TestOnlyLostMuxDelaysFirstRetry(t *testing.T) {
	t.Parallel()
	for onMux, want := range map[bool]time.Duration{false: 0, true: lostMuxBackoff} {
		result := upstream.Result{FailedOnMux: onMux}
		result.Kind = retry.Broken

		var w waiter
		w.recordAttempt(result)
		if got := w.backoff(); got != want {
			t.Errorf("failed on a mux = %v: backoff = %v, want %v", onMux, got, want)
		}
	}
}
