package client_test

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

func TestHandOverCostsFewRequestsDespiteManyWaiters(t *testing.T) {
	t.Parallel()
	const clients, rounds = 48, 4
	f := &fixture{t: t, url: nodetest.Start(t, nil).URL}
	var requests atomic.Int32
	url := f.proxy(func(*http.Request, string) action {
		requests.Add(1)
		return forward
	})

	// If a client fails to release the lock, the others would wait an hour for it to expire.
	ctx, abort := context.WithCancelCause(t.Context())
	defer abort(nil)

	var wg sync.WaitGroup
	for range clients {
		db := clientFor(t, client.Config{URLs: []string{url}, Timeout: harness.WaitTimeout})
		wg.Go(func() {
			for range rounds {
				lock, err := db.Lock(ctx, "a", time.Hour)
				if err == nil {
					err = lock.Release()
				}
				if err != nil {
					abort(err)
					return
				}
			}
		})
	}
	wg.Wait()

	if err := context.Cause(ctx); err != nil {
		t.Fatal(err)
	}
	if got := requests.Load() / (clients * rounds); got > 15 {
		t.Errorf("requests per hand-over = %d, want at most 15", got)
	}
}

// A greedy client keeps reacquiring a lock. The waiter's writes are so slow that it loses every race.
func TestSlowWaiterIsNotStarved(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true})
	greedyURL := "http://" + c.Leader().HTTP
	other := clientFor(t, client.Config{URLs: []string{greedyURL}, Timeout: harness.WaitTimeout})

	run := func(t *testing.T, newDriver driverFactory, waiterURL, greedyWait string) {
		t.Parallel()
		f := &fixture{t: t, url: waiterURL, prefix: t.Name() + "/", newDriver: newDriver, other: other}
		stopped := f.connect(greedyURL).start("relock-until @stop " + greedyWait)
		harness.Until(t, "the lock to be held", func() bool { return f.get("locks/@stop").ETag != 0 })

		slow := f.connect(f.proxy(func(r *http.Request, _ string) action {
			if isWrite(r) {
				time.Sleep(relockHoldTime / 3)
			}
			return forward
		}))
		slow.want("lock @stop 3600 3600", "ok")
		slow.want("put-locked @stop 1", "ok")
		slow.want("release", "ok")
		stopped("ok")
	}

	followerURL := "http://" + c.Followers()[0].HTTP
	for language, newDriver := range map[string]driverFactory{"Go": newGoDriver, "Python": newPythonDriver} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			if _, err := harness.LookPath("python3"); err != nil && language == "Python" {
				harness.Skip(t, err)
			}
			t.Run("same node", func(t *testing.T) { run(t, newDriver, greedyURL, "0") })
			t.Run("different nodes", func(t *testing.T) { run(t, newDriver, followerURL, "3600") })
		})
	}
}

// The rest of this file contains scenarios, which TestScenarios runs.

// The waiter's first put loses a race.
func waiterKeepsItsTicket(f *fixture) {
	f.do(f.put("locks/@a", "first"))
	want := fmt.Sprintf(`"%d"`, f.get("locks/@a").ETag)

	var polls, puts atomic.Int32
	c := f.connect(f.proxy(func(r *http.Request, _ string) action {
		if isWrite(r) && puts.Add(1) == 1 {
			f.do(f.put("locks/@a", "second"))
		}
		if r.URL.Query().Has("queue") {
			polls.Add(1)
			if got := r.Header.Get("If-None-Match"); got != want {
				f.t.Errorf("ticket of poll %d = %s, want %s", polls.Load(), got, want)
			}
		}
		return forward
	}))

	acquired := c.start("lock @a 3600 3600")
	harness.Until(f.t, "the first poll", func() bool { return polls.Load() > 0 })
	before := polls.Load()
	f.do(client.Delete(f.key("locks/@a")))
	f.waitForValue("locks/@a", "second")
	harness.Until(f.t, "another poll", func() bool { return polls.Load() > before })

	f.do(client.Delete(f.key("locks/@a")))
	acquired("ok")
	c.want("release", "ok")
}

// A proxy can keep a poll in the queue after its client has hung up.
func waiterLeavesQueueByItsDeadline(f *fixture) {
	f.do(f.put("locks/@a", "held"))
	var polls atomic.Int32
	c := f.connect(f.proxy(func(r *http.Request, _ string) action {
		if wait, err := time.ParseDuration(r.URL.Query().Get("wait")); err == nil {
			polls.Add(1)
			if wait > 2*time.Second {
				f.t.Errorf("poll waits for %v, want it to end with the call", wait)
			}
		}
		return forward
	}))

	harness.Until(f.t, "a poll", func() bool {
		c.run(f.key("lock @a 3600 1"))
		return polls.Load() > 0
	})
}
