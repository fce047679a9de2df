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

// Close of the only node of a cluster waits for the results of the writes in progress.
func TestCloseOfOneNodeAnswersWhatIsInFlight(t *testing.T) {
	c := startCluster(t, 1, clustertest.Timeouts10s)
	n := c.Nodes[0]
	c.Nodes[0] = nil
	var wg sync.WaitGroup
	var written, unknown atomic.Int64
	for i := range 32 {
		wg.Go(func() {
			for { // until the node is closed
				_, err := clustertest.Put(context.Background(), n, fmt.Append(nil, "k", i), []byte("v"), engine.Condition{})
				if errors.Is(err, consensus.ErrUnknown) {
					unknown.Add(1)
				}
				if err != nil {
					return
				}
				written.Add(1)
			}
		})
	}
	harness.Eventually(t, "writes", func() error {
		if n := written.Load(); n < 500 {
			return fmt.Errorf("%d so far", n)
		}
		return nil
	})
	if err := n.Close(); err != nil {
		t.Error(err)
	}
	wg.Wait()
	if n := unknown.Load(); n > 0 {
		t.Errorf("the outcome of %d writes is unknown, although the node was healthy when it was stopped", n)
	}
}

// Close may come at any moment of Start, and leaves nothing running in the data directory.
func TestCloseDuringStart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Put(0, "a", "v")
	c.Stop(0)
	for i := range 10 {
		n, err := engine.New(c.Configs[0], clustertest.Quiet(t))
		if err != nil {
			t.Fatal(err)
		}
		started := make(chan error, 1)
		go func() { started <- n.Start() }()
		<-time.After(time.Duration(i) * 300 * time.Microsecond)
		if err := n.Close(); err != nil {
			t.Errorf("Close: got %v, want no error", err)
		}
		<-started // with or without an error
		if n.Group.RaftRuns() {
			t.Fatal("raft runs after Close, want it shut down")
		}
	}
	c.Start(0)
	if got := c.Get(c.Leader(), "a", clustertest.Linearizable); got.Value != "v" {
		t.Errorf("read after the last start: got %+v, want the value v", got)
	}
}

// Close ends reads that wait for an index.
func TestCloseEndsReadsThatWait(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.ReadTimeout = time.Minute })
	n := c.Nodes[0]
	done := make(chan error, 1)
	go func() {
		_, err := n.Get(context.Background(), []byte("a"), engine.ReadOptions{Level: engine.Eventual, MinIndex: 1 << 40})
		done <- err
	}()
	harness.Eventually(t, "the read to wait", func() error {
		if !n.Group.HasWaitingReads() {
			return errors.New("not yet")
		}
		return nil
	})
	c.Stop(0)
	select {
	case err := <-done:
		if !errors.Is(err, consensus.ErrClosed) {
			t.Errorf("a waiting read at Close: got %v, want ErrClosed", err)
		}
	case <-time.After(harness.Patience):
		t.Error("the read still waits")
	}
}

// A closed node rejects all reads with ErrClosed, so that a balancer tries another node.
func TestReadsOfAClosedNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Nodes[0]
	c.Stop(0)
	for _, o := range []engine.ReadOptions{
		{Level: engine.Linearizable}, {Level: engine.Lease},
		{Level: engine.Eventual, MaxStaleness: 1}, {Level: engine.Eventual, MinIndex: 1 << 40},
	} {
		if _, err := n.Get(context.Background(), []byte("a"), o); !errors.Is(err, consensus.ErrClosed) || errors.Is(err, engine.ErrTooStale) {
			t.Errorf("Get with %+v at a closed node: got %v, want ErrClosed and not ErrTooStale", o, err)
		}
	}
}
