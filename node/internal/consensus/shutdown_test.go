package consensus_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// Closing a single-node cluster waits for in-flight writes to complete.
func TestClosingTheOnlyNodeWaitsForInFlightWrites(t *testing.T) {
	c := startCluster(t, 1, clustertest.Timeouts10s)
	n := c.Nodes[0]
	c.Nodes[0] = nil

	var wg sync.WaitGroup
	var written, unknown atomic.Int64
	for i := range 32 {
		wg.Go(func() {
			for { // until the node is closed
				_, err := clustertest.Put(context.Background(), n, fmt.Append(nil, "k", i), []byte("v"), engine.Condition{})
				if errors.Is(err, consensus.ErrOutcomeUnknown) {
					unknown.Add(1)
				}
				if err != nil {
					return
				}
				written.Add(1)
			}
		})
	}
	harness.Eventually(t, "500 writes", func() error {
		if n := written.Load(); n < 500 {
			return fmt.Errorf("only %d writes completed", n)
		}
		return nil
	})

	if err := n.Close(); err != nil {
		t.Error(err)
	}
	wg.Wait()

	if n := unknown.Load(); n > 0 {
		t.Errorf("%d writes had an unknown outcome after a graceful shutdown, want 0", n)
	}
}

// Close can be called at any point during Start, and must not leave anything running in the data
// directory.
func TestRaftStopsIfNodeIsClosedDuringStartup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Put(0, "a", "v")
	c.Stop(0)

	for i := range 10 {
		n, err := engine.New(c.Configs[0], clustertest.QuietLogger(t))
		if err != nil {
			t.Fatal(err)
		}

		started := make(chan error, 1)
		go func() { started <- n.Start() }()
		<-time.After(time.Duration(i) * 300 * time.Microsecond)
		if err := n.Close(); err != nil {
			t.Errorf("Close during Start: %v", err)
		}
		<-started // Start is allowed to fail

		if n.Group.RaftRunning() {
			t.Fatal("raft is still running after Close")
		}
	}

	c.Start(0)
	if got := c.Get(c.Leader(), "a", clustertest.Linearizable); got.Value != "v" {
		t.Errorf(`read after the final restart = %+v, want "v"`, got)
	}
}

func TestCloseAbortsBlockedReads(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.ReadTimeout = time.Minute })
	n := c.Nodes[0]

	done := make(chan error, 1)
	go func() {
		_, err := n.Get(context.Background(), []byte("a"), engine.ReadOptions{Level: engine.Eventual, MinIndex: 1 << 40})
		done <- err
	}()
	harness.Eventually(t, "the read to block", func() error {
		if !n.Group.HasWaitingReads() {
			return errors.New("no reads are waiting")
		}
		return nil
	})

	c.Stop(0)
	select {
	case err := <-done:
		if !errors.Is(err, consensus.ErrClosed) {
			t.Errorf("read interrupted by Close: error = %v, want ErrClosed", err)
		}
	case <-time.After(harness.WaitTimeout):
		t.Error("read is still blocked after Close")
	}
}

// A closed node rejects all reads with ErrClosed so that the balancer fails over to another node.
func TestClosedNodeRejectsReads(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Nodes[0]
	c.Stop(0)

	for _, o := range []engine.ReadOptions{
		{Level: engine.Linearizable}, {Level: engine.Lease},
		{Level: engine.Eventual, MaxStaleness: 1}, {Level: engine.Eventual, MinIndex: 1 << 40},
	} {
		_, err := n.Get(context.Background(), []byte("a"), o)
		if !errors.Is(err, consensus.ErrClosed) {
			t.Errorf("Get(%+v) on a closed node: error = %v, want ErrClosed", o, err)
		}
		if errors.Is(err, engine.ErrTooStale) {
			t.Errorf("Get(%+v) on a closed node: error = %v, want it not to wrap ErrTooStale", o, err)
		}
	}
}
