// Package tasks runs the background functions of a program that embeds a node. It keeps their errors
// and panics from ending the process, and lets them finish before the node stops.
//
// A panic must not end the process, because its cause is often in the data. Each new leader would
// then meet the same record, until no majority is left to delete it.
package tasks

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

const (
	// StopTimeout is how long Stop waits for the tasks.
	StopTimeout = 10 * time.Second
	// restartPause is the time between the failure of a task and its next call.
	restartPause = time.Second
)

// Group has the tasks of one node. Its methods may be called from any goroutine.
type Group struct {
	// Failures counts the errors and panics.
	Failures prometheus.Counter

	node   context.Context // ends when the node no longer serves
	ctx    context.Context // of the tasks: it also ends when Stop begins
	cancel context.CancelFunc
	log    *zap.Logger

	mu      sync.Mutex // held to start a task, and to end ctx, so that Stop misses no task
	running sync.WaitGroup
}

// NewGroup returns a group for a node that serves until the context ends.
func NewGroup(node context.Context, log *zap.Logger) *Group {
	g := &Group{node: node, log: log}
	g.ctx, g.cancel = context.WithCancel(node)
	g.Failures = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "dengine_node_program_failures_total",
		Help: "Errors and panics of the program's tasks, and panics of its OnCommit functions.",
	})
	return g
}

// Go calls f in a goroutine, with a context that ends when the stop begins. From then on, Go does
// nothing. f must call the program's functions through Supervise.
func (g *Group) Go(f func(context.Context)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() == nil {
		g.running.Go(func() { f(g.ctx) })
	}
}

// Supervise calls f until it returns nil, or ctx ends. It logs and counts each failure.
func (g *Group) Supervise(ctx context.Context, f func(context.Context) error) {
	for ctx.Err() == nil {
		var err error
		hasReturned := g.Protect("a task of the program panicked", func() { err = f(ctx) })
		switch {
		case !hasReturned:
		case err == nil:
			return
		case ctx.Err() == nil:
			g.log.Error("a task of the program failed", zap.Error(err))
			g.Failures.Inc()
		case !errors.Is(err, context.Canceled): // the end of ctx is the likely cause, so this is no failure
			g.log.Info("a task of the program ended with an error", zap.Error(err))
		}
		clock.Sleep(ctx, restartPause)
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

// RunOnCommit calls the OnCommit functions of a transaction in order. A panic ends only its own
// function.
func (g *Group) RunOnCommit(functions []func()) {
	for _, f := range functions {
		g.Protect("an OnCommit function of the program panicked", f)
	}
}

// Stop ends the context of the tasks, and waits up to StopTimeout for them. It does not wait for
// the tasks of a node that has failed, because the others cannot replace the node before its end.
func (g *Group) Stop() {
	g.mu.Lock()
	g.cancel()
	g.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		g.running.Wait()
		close(ended)
	}()
	select {
	case <-ended:
	case <-g.node.Done():
	case <-time.After(StopTimeout):
		g.log.Warn("the node stops although a task of the program still runs: tasks must return when their context ends",
			zap.Duration("waited", StopTimeout))
	}
}
