package consensus_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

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
