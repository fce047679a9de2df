// Package tasks runs the background functions of a program that embeds a node. It keeps their errors
// and panics from crashing the process, and lets them finish before the node stops.
//
// A panic must not crash the process, because its cause is often in the data. Each new leader would
// then hit the same record, until no majority is left to delete it.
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
	// StopTimeout is how long Stop waits for the tasks.
	StopTimeout = 10 * time.Second
	// FinishTimeout is how long Finish waits if Stop has used up its time.
	FinishTimeout = 2 * time.Second
	// restartPause is the time between the failure of a task and its next call.
	restartPause = time.Second
)

// Group has the tasks of one node. Its methods, except Stop and Finish, may be called from any goroutine.
type Group struct {
	// Failures counts the errors and panics.
	Failures prometheus.Counter

	node   context.Context // cancelled when the node stops serving
	ctx    context.Context // the tasks' context; also cancelled by Stop
	cancel context.CancelFunc
	log    *zap.Logger

	deadline time.Time // when Stop gives up; zero before the stop

	mu      sync.Mutex
	running map[task]struct{}
}

// task is closed when its goroutine exits.
type task chan struct{}

// NewGroup returns a group for a node that serves until the context is done.
func NewGroup(node context.Context, log *zap.Logger) *Group {
	g := &Group{node: node, log: log, running: make(map[task]struct{})}
	g.ctx, g.cancel = context.WithCancel(node)
	g.Failures = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "dengine_node_program_failures_total",
		Help: "Errors and panics in application tasks, plus panics in OnCommit functions.",
	})
	return g
}

// Go calls f in a goroutine, with a context that is cancelled when Stop is called. If Stop was already
// called, f still runs, with the cancelled context. f must call application functions through
// Supervise.
func (g *Group) Go(f func(context.Context)) {
	ended := make(task)
	g.mu.Lock()
	g.running[ended] = struct{}{}
	g.mu.Unlock()
	go func() {
		defer close(ended)
		defer g.forget(ended)
		f(g.ctx)
	}()
}

// Supervise calls f, even if ctx is done, and then again until f returns nil or ctx is done. It logs
// and counts each failure.
func (g *Group) Supervise(ctx context.Context, f func(context.Context) error) {
	for {
		var err error
		hasReturned := g.Protect("application task panicked", func() { err = f(ctx) })
		switch {
		case !hasReturned:
		case err == nil:
			return
		case ctx.Err() == nil:
			g.log.Error("application task failed", zap.Error(err))
			g.Failures.Inc()
		case !errors.Is(err, context.Canceled): // the end of ctx is the likely cause, so this is not a failure
			g.log.Info("application task stopped with an error", zap.Error(err))
		}
		if !clock.Sleep(ctx, restartPause) {
			return
		}
	}
}

// Protect calls f, and reports whether it has returned. If f panics or calls runtime.Goexit, Protect
// logs the message with the stack, and counts a failure.
func (g *Group) Protect(message string, f func()) (hasReturned bool) {
	ended := make(chan struct{})
	go func() { // nothing can stop a Goexit
		defer close(ended)
		defer func() {
			recovered := recover()
			if !hasReturned {
				g.log.Error(message, zap.Any("panic", recovered), zap.Stack("stack"))
				g.Failures.Inc()
			}
		}()
		f()
		hasReturned = true
	}()
	<-ended
	return hasReturned
}

// RunOnCommit calls the OnCommit functions of a transaction in order. A panic aborts only its own
// function.
func (g *Group) RunOnCommit(functions []func()) {
	for _, f := range functions {
		g.Protect("OnCommit function panicked", f)
	}
}

// Stop cancels the tasks' context, and waits for them, and then for the tasks that have started
// in the meantime. It leaves later ones to Finish, because a busy node may never be without a task. Stop
// waits up to StopTimeout in all. It does not wait for the tasks of a node that has failed, because the
// others cannot replace the node until it has stopped.
func (g *Group) Stop() {
	g.cancel()
	g.deadline = time.Now().Add(StopTimeout)
	ctx, cancel := context.WithDeadline(g.node, g.deadline)
	defer cancel()
	first := g.snapshot()
	if !await(ctx, first) && g.node.Err() == nil {
		g.warnOfRunningTask()
	}
	g.forget(first...) // Finish must not wait again for a task that hangs
	await(ctx, g.snapshot())
}

// Finish waits for the tasks that have started since Stop began, such as those of the last requests.
// It waits for what Stop has left of StopTimeout, but at least for FinishTimeout. The goroutine that
// has called Stop calls it once no request runs any more.
func (g *Group) Finish() {
	ctx, cancel := context.WithTimeout(context.Background(), max(time.Until(g.deadline), FinishTimeout))
	defer cancel()
	for running := g.snapshot(); len(running) > 0; running = g.snapshot() {
		if ctx.Err() != nil || !await(ctx, running) {
			g.warnOfRunningTask()
			return
		}
	}
}

func (g *Group) warnOfRunningTask() {
	g.log.Warn("stopping while an application task is still running; tasks must return when their context is cancelled",
		zap.Duration("waited", time.Since(g.deadline)+StopTimeout))
}

// snapshot returns the tasks that run now.
func (g *Group) snapshot() []task {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Keys(g.running))
}

// forget removes tasks from those that run.
func (g *Group) forget(tasks ...task) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, t := range tasks {
		delete(g.running, t)
	}
}

// await reports whether the tasks finished before ctx was done.
func await(ctx context.Context, tasks []task) bool {
	for _, ended := range tasks {
		select {
		case <-ended:
		case <-ctx.Done():
			return false
		}
	}
	return true
}
