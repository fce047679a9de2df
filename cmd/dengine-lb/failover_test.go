package main

import (
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
)

// At the default consistency level, reads through the balancer survive the failure of any one node.
func TestReadsSurviveNodeFailure(t *testing.T) {
	t.Parallel()
	// Elections can be slow on a busy machine. The hold timeout must still be shorter than the
	// client's timeout, so that a read that no node serves is failed by the balancer.
	c := harness.Start(t, harness.Options{Faults: true, Relays: true, LBArgs: []string{"--hold-timeout", "50s"}})
	if resp := c.Do("PUT", "http://"+c.Frontend+"/kv/a", "v"); resp.Status != 200 {
		t.Fatalf("initial PUT did not return status 200; response: %+v", resp)
	}

	for _, f := range []struct {
		name   string
		inject func() (heal func())
	}{
		{"the leader is killed", func() func() {
			p := c.Leader()
			p.Kill()
			return p.Start
		}},
		{"the leader hangs", func() func() {
			p := c.Leader()
			p.Signal(syscall.SIGSTOP)
			return func() { p.Signal(syscall.SIGCONT) }
		}},
		{"a follower is partitioned", func() func() {
			isolate(c, c.Followers()[0])
			return c.Net.Heal
		}},
		{"the leader is partitioned", func() func() {
			isolate(c, c.Leader())
			return c.Net.Heal
		}},
		{"the leader's disk hangs", func() func() {
			return c.Leader().InjectFault("hang")
		}},
	} {
		r := startReaders(c)
		r.waitForReads(100)

		heal := f.inject()
		harness.Eventually(t, "a write to succeed", func() error {
			if resp, err := c.Try("PUT", "http://"+c.Frontend+"/kv/a", "v"); err != nil || resp.Status != 200 {
				return fmt.Errorf("%+v, %w", resp, err)
			}
			return nil
		})
		r.waitOutTimeouts()

		heal()
		c.WaitReady()
		r.waitForReads(100)

		slowest := r.close()
		t.Logf("%s: the slowest of %d reads took %v", f.name, r.completed.Load(), slowest)
		for _, failure := range r.failures {
			t.Errorf("when %s, a read through the balancer failed: %s", f.name, failure)
		}
	}
}

// isolate partitions p from all other nodes, in both directions.
func isolate(c *harness.Cluster, p *harness.Process) {
	for _, other := range c.Nodes {
		if other != p {
			c.Net.Sever(relay.Both(p.Name, other.Name)...)
		}
	}
}

// readers is a group of clients that continuously read one key through the balancer.
type readers struct {
	c         *harness.Cluster
	stop      chan struct{}
	wg        sync.WaitGroup
	completed atomic.Int64

	mu       sync.Mutex
	slowest  time.Duration
	failures []string
}

func startReaders(c *harness.Cluster) *readers {
	r := &readers{c: c, stop: make(chan struct{})}
	for range 8 {
		r.wg.Go(r.run)
	}
	return r
}

// readInterval limits the eight readers to 400 reads per second.
const readInterval = 20 * time.Millisecond

func (r *readers) run() {
	tick := time.Tick(readInterval)
	for {
		select {
		case <-r.stop:
			return
		case <-tick:
		}

		startTime := time.Now()
		resp, err := r.c.Try("GET", "http://"+r.c.Frontend+"/kv/a", "")
		latency := time.Since(startTime)
		r.completed.Add(1)

		r.mu.Lock()
		r.slowest = max(r.slowest, latency)
		if err != nil || resp.Status >= 500 { // a node that has just started may return 404
			r.failures = append(r.failures, fmt.Sprintf("after %v: %+v, %v", latency, resp, err))
		}
		r.mu.Unlock()
	}
}

// waitForReads blocks until n more reads have completed.
func (r *readers) waitForReads(n int64) {
	r.c.T.Helper()
	initial := r.completed.Load()
	harness.Eventually(r.c.T, "more reads", func() error {
		if current := r.completed.Load(); current < initial+n {
			return fmt.Errorf("%d of %d reads completed", current-initial, n)
		}
		return nil
	})
}

// waitOutTimeouts blocks until every timeout that a fault can trigger has expired. It waits for 500
// reads, or for just 100 once ten seconds have passed.
func (r *readers) waitOutTimeouts() {
	r.c.T.Helper()
	initial, startTime := r.completed.Load(), time.Now()
	harness.Eventually(r.c.T, "more reads", func() error {
		if n := r.completed.Load() - initial; n < 100 || n < 500 && time.Since(startTime) < 10*time.Second {
			return fmt.Errorf("only %d reads completed", n)
		}
		return nil
	})
}

// close stops the readers and returns the latency of the slowest read.
func (r *readers) close() time.Duration {
	close(r.stop)
	r.wg.Wait()
	return r.slowest
}
