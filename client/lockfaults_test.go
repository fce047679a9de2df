package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// TestLocksSurviveFaults kills and pauses leaders while locks change hands. Meanwhile, calls are
// cancelled, waiters are killed or paused, and responses are lost. The locks outlive the test unless
// they are released, so expiry cannot hide a stray key.
func TestLocksSurviveFaults(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	f := &fixture{t: t, url: "http://" + c.Frontend}
	f.other = clientFor(t, client.Config{URLs: []string{f.url}, Timeout: harness.WaitTimeout})

	var lost atomic.Int32
	lossy := f.proxy(func(*http.Request, string) action {
		if rand.N(30) > 0 {
			return forward
		}
		lost.Add(1)
		return dropResponse
	})
	newClient := func() *client.Client {
		return clientFor(t, client.Config{URLs: []string{lossy}, Timeout: harness.WaitTimeout})
	}

	// Separate clients compete for one lock. So do some of the goroutines that share a client, while
	// the rest have their own locks and keep its batches busy.
	w := &lockWorkload{t: t}
	contended, shared := &lockRecord{name: "contended"}, newClient()
	for i := range 8 {
		w.users = append(w.users,
			lockUser{newClient(), contended},
			lockUser{shared, contended},
			lockUser{shared, &lockRecord{name: fmt.Sprint("private/", i), private: true}})
	}

	for i := range *leaderFaults {
		f.abandonWaiter(contended.name, []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP}[i/2%2])
		w.runFault(c, []string{"kill", "pause"}[i%2])
		for _, u := range w.users {
			f.wantAbsent("locks/" + u.record.name)
		}
		if t.Failed() {
			return
		}
	}

	for _, u := range w.users {
		if got, want := parseInt(f.get(u.record.name).Value), u.record.acquisitions.Load(); got != want {
			t.Errorf("writes under the lock %s = %d, want %d", u.record.name, got, want)
		}
	}
	t.Logf("%d faults, %d acquisitions (%d contended), %d cancelled calls, %d lost responses",
		*leaderFaults, w.acquired.Load(), contended.acquisitions.Load(), w.cancelled.Load(), lost.Load())
}

// abandonWaiter sends a signal to a process that is waiting for the named lock. The proxy keeps its
// poll in the queue, where it is ahead of any later waiters.
func (f *fixture) abandonWaiter(name string, signal syscall.Signal) {
	f.t.Helper()
	lock, err := f.other.Lock(f.t.Context(), name, time.Hour)
	if err != nil {
		f.t.Fatal(err)
	}

	var polled atomic.Bool
	url := f.proxy(func(r *http.Request, _ string) action {
		if !r.URL.Query().Has("queue") {
			return forward
		}
		polled.Store(true)
		return holdResponse
	})
	cmd := exec.CommandContext(f.t.Context(), filepath.Join(harness.Programs(f.t), "dengine-node"),
		"lock", "--url", url, "--ttl", "1h", "--wait", "1h", name, "--", "true")
	if err := cmd.Start(); err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = cmd.Wait() })

	harness.Until(f.t, "the process to wait for the lock", polled.Load)
	if err := errors.Join(cmd.Process.Signal(signal), lock.Release()); err != nil {
		f.t.Fatal(err)
	}
}

// lockWorkload acquires locks from several goroutines and checks every result.
type lockWorkload struct {
	t                   *testing.T
	users               []lockUser
	acquired, cancelled atomic.Int32
}

type lockUser struct {
	db     *client.Client
	record *lockRecord
}

// lockRecord is what the users of a lock have observed.
type lockRecord struct {
	name    string
	private bool // it has only one user

	held         atomic.Bool
	lastETag     atomic.Uint64
	acquisitions atomic.Int64
}

// runFault kills or pauses the leader during a burst of calls.
func (w *lockWorkload) runFault(c *harness.Cluster, fault string) {
	const calls = 300
	leader := c.Leader()

	var started atomic.Int32
	var wg sync.WaitGroup
	for _, u := range w.users {
		wg.Go(func() {
			for n := started.Add(1); n <= calls; n = started.Add(1) {
				switch {
				case n == calls/3 && fault == "kill":
					leader.Kill()
				case n == calls/3:
					leader.Signal(syscall.SIGSTOP)
				case n == 2*calls/3 && fault == "pause":
					leader.Signal(syscall.SIGCONT)
				}
				if err := w.use(u); err != nil {
					w.t.Errorf("lock %s during a leader %s: %v", u.record.name, fault, err)
					return
				}
			}
		})
	}
	wg.Wait()

	if fault == "kill" {
		leader.Start()
	}
	c.WaitReady()
	c.WaitCaughtUp(leader)
}

// use tries to acquire a lock, and writes under it if that succeeds. It cancels a quarter of the
// calls after a random time.
func (w *lockWorkload) use(u lockUser) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), harness.WaitTimeout)
	defer cancel()
	if rand.N(4) == 0 {
		defer time.AfterFunc(rand.N(30*time.Millisecond), cancel).Stop()
	}

	lock, err := u.db.Lock(ctx, u.record.name, time.Hour)
	falselyHeld := u.record.private && errors.Is(err, client.ErrLockHeld)
	if errors.Is(err, context.Canceled) && !falselyHeld {
		w.cancelled.Add(1)
		return nil
	}
	if err != nil {
		return err
	}

	w.acquired.Add(1)
	return errors.Join(u.write(w.t.Context(), lock), lock.Release())
}

// write checks that lock excludes all other holders, and increments a counter under it.
func (u lockUser) write(ctx context.Context, lock *client.Lock) error {
	if u.record.held.Swap(true) {
		return errors.New("the lock has two holders")
	}
	defer u.record.held.Store(false)

	if last := u.record.lastETag.Swap(lock.ETag); lock.ETag <= last {
		return fmt.Errorf("fencing token = %d, want more than %d", lock.ETag, last)
	}

	u.record.acquisitions.Add(1)
	_, err := u.db.Do(ctx, lock.Check(), client.Add(u.record.name, 1))
	return err
}
