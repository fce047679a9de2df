package engine_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// raft continues to answer heartbeats while a follower's disk hangs. /replica must not report that
// the follower is healthy.
func TestFollowerWithHungDiskIsNoReplica(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, toleratesHungDisks) // so the follower does not notice that its disk hangs
	l := c.leader()
	f := c.others(l)[0]
	release := c.nodes[f].HangLog()
	if w := c.do("PUT", c.api(l, "/kv/a"), "v"); w.status != 200 {
		t.Errorf("PUT while a follower's disk hangs: got %+v, want 200", w)
	}
	harness.Eventually(t, "/replica to return 503", func() error {
		if a := c.do("GET", c.health(f, "/replica"), ""); a.status != 503 || !strings.Contains(a.body, "no append") {
			return fmt.Errorf("%+v", a)
		}
		return nil
	})
	release()
	harness.Eventually(t, "/replica to return 200 again", func() error {
		if a := c.do("GET", c.health(f, "/replica"), ""); a.status != 200 {
			return fmt.Errorf("%+v", a)
		}
		return nil
	})
	c.sameState()
}

// Close returns even if the disk hangs. The outcome of the writes in progress is then unknown.
func TestCloseOfLeaderWithHungDisk(t *testing.T) {
	t.Parallel()
	// With this interval, the periodic compaction of the log hangs too.
	c := startCluster(t, 3, func(cfg *engine.Config) { cfg.SnapshotInterval = 10 * time.Millisecond })
	l := c.leader()
	n := c.nodes[l]
	c.nodes[l] = nil
	release := n.HangLog()
	defer release()
	wrote := make(chan error, 1)
	go func() {
		_, err := n.Put(context.Background(), []byte("a"), []byte("v"), engine.Condition{})
		wrote <- err
	}()
	harness.Eventually(t, "writes in progress", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if _, err := n.Put(ctx, []byte("b"), []byte("v"), engine.Condition{}); !errors.Is(err, engine.ErrUnknown) {
			return fmt.Errorf("%w", err)
		}
		return nil
	})
	closed := make(chan error, 1)
	go func() { closed <- n.Close() }()
	select {
	case err := <-closed:
		if err == nil || strings.Count(err.Error(), "its disk hangs") != 1 {
			t.Errorf("Close: got %v, want an error that names the hung disk once", err)
		}
	case <-time.After(harness.Patience):
		t.Fatal("Close does not return")
	}
	if err := <-wrote; !errors.Is(err, engine.ErrUnknown) {
		t.Errorf("the write in progress ended with %v, want ErrUnknown", err)
	}
}

// raft continues to send heartbeats while a leader's disk hangs. The followers must elect another
// leader nevertheless. All nodes have the same history after the disk has recovered.
func TestLeaderWithHungDiskIsDeposed(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, func(cfg *engine.Config) { cfg.DiskTimeout = time.Second })
	old := c.leader()
	if w := c.do("PUT", c.api(old, "/kv/a"), "v"); w.status != 200 {
		t.Fatalf("PUT at the leader: got %+v, want 200", w)
	}
	release := c.nodes[old].HangLog()
	n, results := c.nodes[old], make(chan error, 64)
	for i := range cap(results) { // more writes than raft accepts at a time
		go func() {
			_, err := n.Put(t.Context(), fmt.Append(nil, "in flight ", i), []byte("v"), engine.Condition{})
			results <- err
		}()
	}
	harness.Eventually(t, "another leader", func() error {
		for _, i := range c.others(old) {
			if c.nodes[i].Report().Primary {
				return nil
			}
		}
		return errors.New("none")
	})
	harness.Eventually(t, "the hung node to report the cause", func() error { // the node may be replaced before it notices that its disk hangs
		if r := n.Report(); r.Primary || r.Ready || !strings.Contains(r.Reason, "the disk does not answer") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	if s := c.nodes[old].Status(); !s.Disk.Stuck || s.Disk.StuckFor == "" {
		t.Errorf("disk status of the hung node: got %+v, want stuck, with a duration", s.Disk)
	}
	if _, err := c.nodes[old].Put(t.Context(), []byte("b"), []byte("v"), engine.Condition{}); !errors.Is(err, engine.ErrNotApplied) {
		t.Errorf("Put at the hung node: got %v, want ErrNotApplied", err)
	}
	if at := c.putAnywhere("c", "v"); at == old {
		t.Error("the hung node has acknowledged a write")
	}
	release()
	c.leader()
	c.sameState()
	if s := c.nodes[old].Status(); s.Disk.Stuck || s.Disk.Stalls == 0 {
		t.Errorf("disk status after the stall: got %+v, want not stuck, with a stall counted", s.Disk)
	}
	for range cap(results) {
		if err := <-results; err != nil && !errors.Is(err, engine.ErrUnknown) && !errors.Is(err, engine.ErrNotApplied) {
			t.Errorf("a write in progress: got %v, want nil, ErrUnknown or ErrNotApplied", err)
		}
	}
}

// A write that waits for a place in the log behind a disk that hangs was not executed. It must be
// rejected with ErrNotApplied as soon as the node stops sending heartbeats, and not after its
// timeout.
func TestWaitingWritesAreRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(cfg *engine.Config) {
		cfg.DiskTimeout, cfg.WriteTimeout = 300*time.Millisecond, 10*harness.Patience
	})
	n := c.nodes[0]
	release := n.HangLog()
	results := make(chan error, 64)
	for range cap(results) {
		go func() {
			_, err := n.Put(t.Context(), []byte("a"), make([]byte, 512<<10), engine.Condition{}) // each write gets an entry of its own
			results <- err
		}()
	}
	for rejected := false; !rejected; {
		select {
		case err := <-results:
			if !errors.Is(err, engine.ErrNotApplied) || !errors.Is(err, engine.ErrDiskStuck) && !errors.Is(err, engine.ErrOverloaded) {
				t.Fatalf("a waiting write ended with %v, want ErrNotApplied with ErrDiskStuck or ErrOverloaded", err)
			}
			rejected = errors.Is(err, engine.ErrDiskStuck)
		case <-time.After(harness.Patience):
			t.Fatal("no write was rejected")
		}
	}
	release()
}

// A follower that stalls several times gets the missing entries each time. See also
// TestPipelineEndsWithFirstFailure.
func TestStalledFollowerIsResumed(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s, func(cfg *engine.Config) { cfg.RPCTimeout = time.Second })
	at := c.leader()
	l, f := c.nodes[at], c.nodes[c.others(at)[0]]
	stop := make(chan struct{})
	var writers sync.WaitGroup
	for w := range 4 {
		writers.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				case <-time.After(20 * time.Millisecond): // more writes would starve the other tests
				}
				_, _ = l.Put(context.Background(), fmt.Append(nil, w), fmt.Append(nil, i), engine.Condition{}) // only to cause load
			}
		})
	}
	defer writers.Wait()
	defer close(stop)
	for round := range 3 {
		release := f.HangLog()
		before := f.Report().Applied
		harness.Eventually(t, "the leader to continue without the follower", func() error {
			if now := l.Report().Applied; now < before+20 {
				return fmt.Errorf("applied %d of %d", now, before+20)
			}
			return nil
		})
		goal := l.Report().Applied
		never(t, 1250*time.Millisecond, "the follower applies entries while its disk hangs", func() bool { // longer than RPCTimeout
			return f.Report().Applied > goal
		})
		release()
		harness.Eventually(t, "the follower to catch up", func() error {
			if now := f.Report().Applied; now < goal {
				return fmt.Errorf("round %d: it has %d, the leader had %d", round, now, goal)
			}
			return nil
		})
	}
}

// The leader changes several times while a follower's disk hangs, so heartbeats of several terms
// wait for the disk. The follower's term must never decrease.
func TestTermNeverGoesBack(t *testing.T) {
	t.Parallel()
	// A leader that stops waits for its requests, so the follower must soon reject them.
	c := startCluster(t, 5, timeouts2s, func(cfg *engine.Config) { cfg.DiskTimeout = time.Second })
	l := c.leader()
	f := c.others(l)[0]
	release := c.nodes[f].HangLog()
	last := c.role(l, "").Term
	for range 4 {
		at := -1
		harness.Eventually(t, "a leader", func() error {
			for _, i := range c.others(f) {
				if c.nodes[i].Report().Primary {
					at = i
					return nil
				}
			}
			return errors.New("none")
		})
		last = c.role(at, "").Term
		c.stop(at)
		c.start(at)
	}
	hung, done := c.nodes[f], make(chan []uint64, 1)
	go func() {
		var terms []uint64
		poll := time.Tick(shortPoll)
		for end := time.Now().Add(harness.Patience); time.Now().Before(end); <-poll {
			now := hung.Report().Term
			if len(terms) == 0 || terms[len(terms)-1] != now {
				terms = append(terms, now)
			}
			if now > last && hung.Report().Replica {
				break
			}
		}
		done <- terms
	}()
	release()
	terms := <-done
	if !slices.IsSorted(terms) {
		t.Errorf("the terms of the follower were %v, want them never to decrease", terms)
	}
	t.Log(terms)
	c.leader()
	c.sameState()
}
