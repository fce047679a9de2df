package tasks_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/tasks"
	"go.uber.org/zap"
)

func TestOnlyTaskThatKeepsFailingIsReported(t *testing.T) {
	const always = 1 << 30
	for name, tt := range map[string]struct {
		failures    int           // after which the task works
		runFor      time.Duration // before each failure
		panics      bool
		cancelAfter time.Duration
		checkAfter  time.Duration
		want        int
	}{
		"fails every second":         {failures: always, checkAfter: 5 * time.Second, want: 1},
		"panics every second":        {failures: always, panics: true, checkAfter: 5 * time.Second, want: 1},
		"fails after a timeout":      {failures: always, runFor: 30 * time.Second, checkAfter: 10 * time.Minute, want: 1},
		"failed once":                {failures: 1, checkAfter: 5 * time.Second},
		"has recovered":              {failures: 20, checkAfter: 31 * time.Second},
		"fails once an hour":         {failures: always, runFor: time.Hour, checkAfter: 10*time.Hour + time.Minute},
		"was cancelled when failing": {failures: always, cancelAfter: 8 * time.Second, checkAfter: 9 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := tasks.NewGroup(t.Context(), zap.NewNop())
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if tt.cancelAfter > 0 {
					time.AfterFunc(tt.cancelAfter, cancel)
				}

				runs := 0
				go g.Supervise(ctx, func(ctx context.Context) error {
					runs++
					if runs > tt.failures {
						<-ctx.Done()
						return ctx.Err()
					}
					clock.Sleep(ctx, tt.runFor)
					if tt.panics {
						panic("bad record")
					}
					return errors.New("bad record")
				})

				time.Sleep(tt.checkAfter)
				synctest.Wait()
				if got := g.Failing(); len(got) != tt.want {
					t.Errorf("Failing() = %+v, want %d", got, tt.want)
				}
			})
		})
	}
}
