package node_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/internal/tasks"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

// put returns a transaction that stores a value.
func put(key, value string) func(*node.Tx) error {
	return func(tx *node.Tx) error {
		tx.Put(key, value)
		return nil
	}
}

// get returns the key's value, or "" if it does not exist.
func get(t *testing.T, n *node.Node, key string) (value string) {
	t.Helper()
	err := n.View(t.Context(), func(tx *node.Tx) error {
		value, _ = tx.Get(key)
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	return value
}

// A leader task is restarted after a panic. Once it returns nil, it runs again on the next leader.
func TestBackgroundTaskOnLeaderRestartsAfterPanic(t *testing.T) {
	t.Parallel()
	var calls atomic.Int64
	finished := make(chan struct{}, 100)
	c := nodetest.Start(t, func(n *node.Node) {
		n.WhileLeading(func(context.Context) error {
			if calls.Add(1) == 1 {
				panic("bad record")
			}
			finished <- struct{}{}
			return nil
		})
	})

	<-finished
	c.RestartLeader()
	<-finished
}

// Close cancels every task's context, but keeps serving writes and routes until the tasks have
// returned.
func TestBackgroundTasksFinishBeforeNodeStops(t *testing.T) {
	t.Parallel()
	n, url := startNode(t, node.Config{}, setupCounter)

	started := make(chan struct{})
	var finished atomic.Int64
	task := func(ctx context.Context) error {
		started <- struct{}{}
		<-ctx.Done()
		n.Go(func(ctx context.Context) error {
			if err := n.Update(n.Context(), put("late", "write")); err != nil {
				t.Errorf("a background task could not write when started during shutdown: %v", err)
			}
			if ctx.Err() == nil {
				t.Error("a background task got a live context when started during shutdown, want a cancelled one")
			}
			finished.Add(1)
			return nil
		})

		if err := n.Update(n.Context(), put("last", "write")); err != nil {
			t.Errorf("Update during shutdown = %v, want nil", err)
		}
		wantStatus(t, "POST during shutdown", send(t, "POST", url+"/count"), 200)
		finished.Add(1)
		return nil
	}

	n.Go(task)
	n.WhileLeading(task)
	<-started
	<-started

	if err := n.Close(); err != nil {
		t.Errorf("Close: %v", err)
	}
	if got := finished.Load(); got != 4 {
		t.Errorf("%d tasks finished before Close returned, want 4", got)
	}
}

// Close waits for a task even if a request starts it after all the other tasks have stopped.
func TestCloseWaitsForTaskStartedByLastRequest(t *testing.T) {
	t.Parallel()
	entered := make(chan struct{})
	var finished atomic.Bool
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.Handle("POST /last", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			close(entered)
			<-n.Context().Done()
			n.Go(func(context.Context) error {
				finished.Store(true)
				return nil
			})
		}))
	})

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { send(t, "POST", url+"/last") })
	<-entered

	if err := n.Close(); err != nil {
		t.Errorf("Close: %v", err)
	}
	if !finished.Load() {
		t.Error("Close returned before the task finished")
	}
}

// After a crash, the old leader's task can no longer write, and the task starts on the new leader.
func TestBackgroundTaskMovesToNewLeaderAfterCrash(t *testing.T) {
	t.Parallel()
	started := make(chan struct{}, 100)
	lastWrites := make(chan error, 100)
	c := nodetest.Start(t, func(n *node.Node) {
		n.WhileLeading(func(ctx context.Context) error {
			started <- struct{}{}
			<-ctx.Done()
			lastWrites <- n.Update(n.Context(), put("last", "write"))
			return nil
		})
	})

	<-started
	c.CrashLeader()
	if err := <-lastWrites; !errors.Is(err, node.ErrNotApplied) {
		t.Errorf("Update on the crashed leader = %v, want ErrNotApplied", err)
	}
	<-started
}

// If a port is in use, Open fails promptly, even though a task is blocked waiting for the node to
// start.
func TestBackgroundTasksStopIfNodeFailsToStart(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	members := []node.Member{{ID: "n1", Raft: harness.FreePorts(t, 1)[0], HTTP: listener.Addr().String()}}

	result := make(chan error, 1)
	start := time.Now()
	cfg := node.Config{ID: "n1", DataDir: filepath.Join(t.TempDir(), "n1"), InitialCluster: members}
	_, err = node.Open(cfg, func(n *node.Node) {
		started := make(chan struct{})
		n.Go(func(context.Context) error {
			close(started)
			result <- n.Update(n.Context(), put("a", "b"))
			return nil
		})
		<-started
	})

	if err == nil {
		t.Error("Open succeeded on a port that is in use, want an error")
	}
	if elapsed := time.Since(start); elapsed >= tasks.StopTimeout {
		t.Errorf("Open took %v to fail on a busy port, want less than %v", elapsed, tasks.StopTimeout)
	}
	if err := <-result; !errors.Is(err, node.ErrNotApplied) {
		t.Errorf("after Open failed, the background task's Update returned %v, want ErrNotApplied", err)
	}
}

// Every supervisor must give a node enough time to stop its tasks and complete all six steps of
// draining.
func TestSupervisorsGiveNodeEnoughTimeToShutDown(t *testing.T) {
	t.Parallel()
	const want = tasks.StopTimeout + 6*5*time.Second + tasks.FinishTimeout
	if got := launcher.DefaultConfig().Grace; got < want {
		t.Errorf("launcher grace period = %v, want at least %v", got, want)
	}

	for file, setting := range map[string]string{
		"package/dengine-node.service": "TimeoutStopSec=",
		"kubernetes/dengine.yaml":      "terminationGracePeriodSeconds: ",
		"container/compose.yaml":       "stop_grace_period: ",
	} {
		text, err := os.ReadFile(filepath.Join("..", "deploy", file))
		if err != nil {
			t.Fatal(err)
		}

		seconds := 0
		if match := regexp.MustCompile(setting + `(\d+)`).FindSubmatch(text); match != nil {
			seconds, _ = strconv.Atoi(string(match[1]))
		}
		if got := time.Duration(seconds) * time.Second; got < want {
			t.Errorf("grace period in %s = %v, want at least %v", file, got, want)
		}
	}
}
