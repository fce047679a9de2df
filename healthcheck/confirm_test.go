package healthcheck

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// gatedChecker answers each check with the next value from the channel.
type gatedChecker chan Observation

func (c gatedChecker) check(ctx context.Context, _ string, _ time.Duration) (o Observation) {
	select {
	case o = <-c:
	case <-ctx.Done():
	}
	return o
}

func TestOnlyLaterSuccessfulCheckConfirms(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		answers := make(gatedChecker)
		w := NewWatcher("redis:6379", Checks{PrimarySend: "INFO", Interval: time.Hour}, func(Observation) {})
		w.prober.checker = answers
		go w.Run(t.Context())
		synctest.Wait()

		start := time.Now()
		expect := func(when string, answer Observation, confirmed <-chan struct{}, want bool) {
			t.Helper()
			answers <- answer
			synctest.Wait()

			got := false
			select {
			case <-confirmed:
				got = true
			default:
			}
			if got != want {
				t.Errorf("%s: confirmed = %t, want %t", when, got, want)
			}
		}

		confirmed := w.Confirm()
		expect("after a check that had already begun", Observation{Status: Up}, confirmed, false)
		expect("after the next check", Observation{Status: Up}, confirmed, true)
		expect("after a failed check", Failure(io.EOF), w.Confirm(), false)
		if waited := time.Since(start); waited != 0 {
			t.Errorf("the checks were delayed by %v", waited)
		}
	})
}
