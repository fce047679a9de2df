package tasks_test

import (
	"context"
	"errors"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/tasks"
	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// failureCount returns the current value of g.Failures.
func failureCount(t *testing.T, g *tasks.Group) float64 {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(g.Failures)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	return families[0].GetMetric()[0].GetCounter().GetValue()
}

func TestFailedTaskRestartsAfterOneSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.ErrorLevel)
		g := tasks.NewGroup(t.Context(), zap.New(core))

		start := time.Now()
		var calls []time.Duration
		g.Supervise(t.Context(), func(context.Context) error {
			calls = append(calls, time.Since(start))
			switch len(calls) {
			case 1:
				return errors.New("bad record")
			case 2:
				panic("bad record")
			case 3:
				runtime.Goexit()
			}
			return nil
		})

		want := []time.Duration{0, time.Second, 2 * time.Second, 3 * time.Second}
		if diff := cmp.Diff(want, calls); diff != "" {
			t.Errorf("task start times (-want +got):\n%s", diff)
		}
		if got := failureCount(t, g); got != 3 {
			t.Errorf("number of task failures = %v, want 3", got)
		}
		if got := logs.Len(); got != 3 {
			t.Errorf("logged %d errors, want 3", got)
		}
	})
}

func TestShutdownWaitsForTasksUntilTimeout(t *testing.T) {
	for name, tt := range map[string]struct {
		duration, failAfter, want time.Duration
	}{
		"waits for a task":            {duration: 3 * time.Second, failAfter: time.Hour, want: 3 * time.Second},
		"gives up after 10 s":         {duration: time.Minute, failAfter: time.Hour, want: 10 * time.Second},
		"returns when the node fails": {duration: time.Minute, failAfter: time.Second, want: time.Second},
		"node has already failed":     {duration: time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodeCtx, fail := context.WithCancel(t.Context())
			defer fail()
			g := tasks.NewGroup(nodeCtx, zap.NewNop())
			done := make(chan struct{})
			g.Go(func(ctx context.Context) {
				defer close(done)
				g.Supervise(ctx, func(ctx context.Context) error {
					<-ctx.Done()
					time.Sleep(tt.duration)
					return errors.New("the server is closed")
				})
			})
			synctest.Wait()

			time.AfterFunc(tt.failAfter, fail)
			start := time.Now()
			g.Stop()
			if got := time.Since(start); got != tt.want {
				t.Errorf("%s: Stop took %v, want %v", name, got, tt.want)
			}

			<-done
			if got := failureCount(t, g); got != 0 {
				t.Errorf("%s: failure count = %v, want 0 for an error returned during shutdown", name, got)
			}
		})
	}
}

// Requests can keep starting tasks throughout shutdown. All of them must run to completion, without
// delaying the drain.
func TestTasksFinishEvenIfStartedDuringShutdown(t *testing.T) {
	for name, firstDuration := range map[string]time.Duration{"short task": time.Second, "hung task": time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			g := tasks.NewGroup(t.Context(), zap.NewNop())
			var started, done atomic.Int64
			startTask := func(duration time.Duration) {
				started.Add(1)
				g.Go(func(ctx context.Context) {
					g.Supervise(ctx, func(context.Context) error {
						time.Sleep(duration)
						done.Add(1)
						return nil
					})
				})
			}

			g.Go(func(context.Context) { time.Sleep(firstDuration) })
			serving, stopServing := context.WithCancel(t.Context())
			go func() {
				for ; serving.Err() == nil; time.Sleep(70 * time.Millisecond) {
					startTask(time.Second)
				}
			}()

			start := time.Now()
			g.Stop()
			if got, want := time.Since(start), min(firstDuration+time.Second, tasks.StopTimeout); got > want {
				t.Errorf("%s: Stop took %v, want at most %v", name, got, want)
			}

			stopServing()
			synctest.Wait()
			start = time.Now()
			g.Finish()
			if got, want := done.Load(), started.Load(); got != want {
				t.Errorf("%s: %d tasks completed before Finish returned, want all %d", name, got, want)
			}
			if elapsed := time.Since(start); elapsed > time.Second {
				t.Errorf("%s: Finish took %v, want at most 1s", name, elapsed)
			}

			time.Sleep(firstDuration)
		})
	}
}
