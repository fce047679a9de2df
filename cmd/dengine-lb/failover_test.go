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
func TestNoReadFailsInAFailover(t *testing.T) {
	t.Parallel()
	// Elections can be slow on a busy machine. The hold timeout must still be shorter than the
	// client's timeout, so that a read that no node serves is failed by the balancer.
	c := harness.Start(t, harness.Options{Faults: true, Relays: true, LBArgs: []string{"--hold-timeout", "50s"}})
	if a := c.Do("PUT", "http://"+c.Front+"/kv/a", "v"); a.Status != 200 {
		t.Fatalf("PUT: got %+v, want 200", a)
	}

	for _, f := range []struct {
		name  string
		begin func() (end func())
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
			cut(c, c.Followers()[0])
			return c.Net.Heal
		}},
		{"the leader is partitioned", func() func() {
			cut(c, c.Leader())
			return c.Net.Heal
		}},
		{"the leader's disk hangs", func() func() {
			return c.Leader().Fault("hang")
		}},
	} {
		r := startReaders(c)
		r.progress(100)

		end := f.begin()
		harness.Eventually(t, "a write to succeed", func() error {
			if a, err := c.Try("PUT", "http://"+c.Front+"/kv/a", "v"); err != nil || a.Status != 200 {
				return fmt.Errorf("%+v, %w", a, err)
			}
			return nil
		})
		r.outlastTimeouts()

		end()
		c.WaitReady()
		r.progress(100)

		longest := r.end()
		t.Logf("%s: the slowest of %d reads took %v", f.name, r.done.Load(), longest)
		for _, what := range r.failed {
			t.Errorf("%s: a read failed: %s", f.name, what)
		}
	}
}

// isolate partitions p from all other nodes, in both directions.
func cut(c *harness.Cluster, p *harness.Process) {
	for _, other := range c.Nodes {
		if other != p {
			c.Net.Sever(relay.Both(p.Name, other.Name)...)
		}
	}
}

// readers is a group of clients that continuously read one key through the balancer.
type readers struct {
	c    *harness.Cluster
	stop chan struct{}
	wg   sync.WaitGroup
	done atomic.Int64

	mu      sync.Mutex
	longest time.Duration
	failed  []string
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

		began := time.Now()
		a, err := r.c.Try("GET", "http://"+r.c.Front+"/kv/a", "")
		took := time.Since(began)
		r.done.Add(1)

		r.mu.Lock()
		r.longest = max(r.longest, took)
		if err != nil || a.Status >= 500 { // a node that has just started may return 404
			r.failed = append(r.failed, fmt.Sprintf("after %v: %+v, %v", took, a, err))
		}
		r.mu.Unlock()
	}
}

// waitForReads blocks until n more reads have completed.
func (r *readers) progress(n int64) {
	r.c.T.Helper()
	from := r.done.Load()
	harness.Eventually(r.c.T, "more reads", func() error {
		if now := r.done.Load(); now < from+n {
			return fmt.Errorf("%d of %d reads completed", now-from, n)
		}
		return nil
	})
}

// waitOutTimeouts blocks until every timeout that a fault can trigger has expired. It waits for 500
// reads, or for just 100 once ten seconds have passed.
func (r *readers) outlastTimeouts() {
	r.c.T.Helper()
	from, began := r.done.Load(), time.Now()
	harness.Eventually(r.c.T, "more reads", func() error {
		if n := r.done.Load() - from; n < 100 || n < 500 && time.Since(began) < 10*time.Second {
			return fmt.Errorf("only %d reads completed", n)
		}
		return nil
	})
}

// close stops the readers and returns the latency of the slowest read.
func (r *readers) end() time.Duration {
	close(r.stop)
	r.wg.Wait()
	return r.longest
}
