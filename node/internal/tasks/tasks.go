// Package tasks runs background tasks for an application that embeds a node. It prevents their
// errors and panics from crashing the process, and gives them time to finish before the node stops.
//
// Panics are recovered because they are often triggered by bad data. Otherwise each new leader
// would crash on the same record, until there was no majority left to delete it.
package tasks

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

const (
	// StopTimeout is the maximum time that Stop waits for tasks to return.
	StopTimeout = 10 * time.Second
	// FinishTimeout is how long Finish waits if StopTimeout has already elapsed.
	FinishTimeout = 2 * time.Second
	// restartDelay is how long to wait before restarting a failed task.
	restartDelay = time.Second
)

// A Group manages one node's tasks. All methods except Stop and Finish are safe for concurrent use.
type Group struct {
	// Failures counts task errors and panics.
	Failures prometheus.Counter

	nodeCtx context.Context // cancelled when the node stops serving
	ctx     context.Context // passed to tasks; derived from nodeCtx and cancelled by Stop
	cancel  context.CancelFunc
	log     *zap.Logger

	deadline time.Time // when Stop gives up; zero until Stop is called

	mu      sync.Mutex
	running map[task]struct{}
	streaks map[*streak]struct{} // of the supervised tasks that have failed
}

// A task is a channel that is closed when the task's goroutine exits.
type task chan struct{}

// NewGroup returns an empty Group. nodeCtx must be cancelled when the node stops serving.
func NewGroup(nodeCtx context.Context, log *zap.Logger) *Group {
	g := &Group{nodeCtx: nodeCtx, log: log, running: make(map[task]struct{}), streaks: make(map[*streak]struct{})}
	g.ctx, g.cancel = context.WithCancel(nodeCtx)
	g.Failures = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "dengine_node_program_failures_total",
		Help: "Errors and panics in application tasks, plus panics in OnCommit functions.",
	})
	return g
}

// Context returns the context that tasks receive.
func (g *Group) Context() context.Context { return g.ctx }

// Go runs f in a new goroutine, with a context that is cancelled by Stop. f runs even if Stop has
// already been called. It must use Supervise to call any application code.
func (g *Group) Go(f func(context.Context)) {
	done := make(task)
	g.mu.Lock()
	g.running[done] = struct{}{}
	g.mu.Unlock()

	go func() {
		defer close(done)
		defer g.untrack(done)
		f(g.ctx)
	}()
}

// Supervise calls f repeatedly until it returns nil or ctx is done, logging and counting each
// failure. f is always called at least once.
func (g *Group) Supervise(ctx context.Context, f func(context.Context) error) {
	failures := newStreak(f)
	defer g.forget(failures)

	for {
		start := time.Now()
		var err error
		returned := g.Protect("application task panicked", func() { err = f(ctx) })
		switch {
		case !returned:
		case err == nil:
			return
		case ctx.Err() == nil:
			g.log.Error("application task failed", zap.String("task", failures.Name), zap.Error(err))
			g.Failures.Inc()
		case !errors.Is(err, context.Canceled): // probably caused by the cancellation, so don't count it
			g.log.Info("application task stopped with an error", zap.Error(err))
		}

		if ctx.Err() == nil {
			g.recordFailure(failures, start)
		}
		if !clock.Sleep(ctx, restartDelay) {
			return
		}
	}
}

// Protect calls f and reports whether it returned normally. If f panics or calls runtime.Goexit,
// Protect logs message with a stack trace and increments Failures.
func (g *Group) Protect(message string, f func()) (returned bool) {
	done := make(chan struct{})
	go func() { // use a separate goroutine because Goexit cannot be recovered
		defer close(done)
		defer func() {
			recovered := recover()
			if !returned {
				g.log.Error(message, zap.Any("panic", recovered), zap.Stack("stack"))
				g.Failures.Inc()
			}
		}()
		f()
		returned = true
	}()

	<-done
	return returned
}

// RunOnCommit runs a transaction's OnCommit callbacks in order. If one panics, the rest still run.
func (g *Group) RunOnCommit(callbacks []func()) {
	for _, f := range callbacks {
		g.Protect("OnCommit function panicked", f)
	}
}

// Stop cancels the tasks' context and waits for the running tasks, and then for any that were
// started in the meantime. Later tasks are left to Finish, since a busy node might never run out of
// them.
//
// Stop waits for at most StopTimeout in total. It does not wait if the node has failed, because the
// other nodes cannot take over until this one has stopped.
func (g *Group) Stop() {
	g.cancel()
	g.deadline = time.Now().Add(StopTimeout)
	ctx, cancel := context.WithDeadline(g.nodeCtx, g.deadline)
	defer cancel()

	first := g.snapshot()
	if !await(ctx, first) && g.nodeCtx.Err() == nil {
		g.warnStillRunning()
	}
	g.untrack(first...) // so that Finish doesn't wait for a hung task a second time
	await(ctx, g.snapshot())
}

// Finish waits for tasks that were started after Stop was called, such as by the last few requests.
// It gives them the remainder of StopTimeout, or FinishTimeout if that is longer. It must be called
// from the same goroutine as Stop, after all requests have completed.
func (g *Group) Finish() {
	ctx, cancel := context.WithTimeout(context.Background(), max(time.Until(g.deadline), FinishTimeout))
	defer cancel()
	for running := g.snapshot(); len(running) > 0; running = g.snapshot() {
		if ctx.Err() != nil || !await(ctx, running) {
			g.warnStillRunning()
			return
		}
	}
}

func (g *Group) warnStillRunning() {
	g.log.Warn("stopping while an application task is still running; tasks must return when their context is cancelled",
		zap.Duration("waited", time.Since(g.deadline)+StopTimeout))
}

// snapshot returns the currently running tasks.
func (g *Group) snapshot() []task {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Keys(g.running))
}

// untrack removes tasks from the running set.
func (g *Group) untrack(tasks ...task) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, t := range tasks {
		delete(g.running, t)
	}
}

// await waits for tasks to finish. It returns false if ctx is done first.
func await(ctx context.Context, tasks []task) bool {
	for _, done := range tasks {
		select {
		case <-done:
		case <-ctx.Done():
			return false
		}
	}
	return true
}
