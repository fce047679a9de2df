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
func failures(t *testing.T, g *tasks.Group) float64 {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(g.Failures)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	return families[0].GetMetric()[0].GetCounter().GetValue()
}

func TestFailedTaskRunsAgainAfterASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.ErrorLevel)
		g := tasks.NewGroup(t.Context(), zap.New(core))

		began := time.Now()
		var calls []time.Duration
		g.Supervise(t.Context(), func(context.Context) error {
			calls = append(calls, time.Since(began))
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
		if got := failures(t, g); got != 3 {
			t.Errorf("failure count = %v, want 3", got)
		}
		if got := logs.Len(); got != 3 {
			t.Errorf("logged %d errors, want 3", got)
		}
	})
}

func TestStop(t *testing.T) {
	for name, c := range map[string]struct {
		needs, failsAfter, want time.Duration
	}{
		"waits for a task":            {needs: 3 * time.Second, failsAfter: time.Hour, want: 3 * time.Second},
		"gives up after 10 s":         {needs: time.Minute, failsAfter: time.Hour, want: 10 * time.Second},
		"returns when the node fails": {needs: time.Minute, failsAfter: time.Second, want: time.Second},
		"node has already failed":     {needs: time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			node, fail := context.WithCancel(t.Context())
			defer fail()
			g := tasks.NewGroup(node, zap.NewNop())
			ended := make(chan struct{})
			g.Go(func(ctx context.Context) {
				defer close(ended)
				g.Supervise(ctx, func(ctx context.Context) error {
					<-ctx.Done()
					time.Sleep(c.needs)
					return errors.New("the server is closed")
				})
			})
			synctest.Wait()

			time.AfterFunc(c.failsAfter, fail)
			began := time.Now()
			g.Stop()
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: Stop took %v, want %v", name, got, c.want)
			}

			<-ended
			if got := failures(t, g); got != 0 {
				t.Errorf("%s: failure count = %v, want 0 for an error returned during shutdown", name, got)
			}
		})
	}
}

// Requests can keep starting tasks throughout shutdown. All of them must run to completion, without
// delaying the drain.
func TestTasksThatStartDuringTheStop(t *testing.T) {
	for name, firstNeeds := range map[string]time.Duration{"short task": time.Second, "hung task": time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			g := tasks.NewGroup(t.Context(), zap.NewNop())
			var started, ended atomic.Int64
			start := func(needs time.Duration) {
				started.Add(1)
				g.Go(func(ctx context.Context) {
					g.Supervise(ctx, func(context.Context) error {
						time.Sleep(needs)
						ended.Add(1)
						return nil
					})
				})
			}

			g.Go(func(context.Context) { time.Sleep(firstNeeds) })
			serving, endServing := context.WithCancel(t.Context())
			go func() {
				for ; serving.Err() == nil; time.Sleep(70 * time.Millisecond) {
					start(time.Second)
				}
			}()

			began := time.Now()
			g.Stop()
			if got, want := time.Since(began), min(firstNeeds+time.Second, tasks.StopTimeout); got > want {
				t.Errorf("%s: Stop took %v, want at most %v", name, got, want)
			}

			endServing()
			synctest.Wait()
			began = time.Now()
			g.Finish()
			if got, want := ended.Load(), started.Load(); got != want {
				t.Errorf("%s: %d tasks completed before Finish returned, want all %d", name, got, want)
			}
			if elapsed := time.Since(began); elapsed > time.Second {
				t.Errorf("%s: Finish took %v, want at most 1s", name, elapsed)
			}

			time.Sleep(firstNeeds)
		})
	}
}
