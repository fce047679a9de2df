package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// abandonedWriteCannotOvertake returns a scenario in which the given command is delivered after a
// later put. Another write is using its series by then, so the put has to close it.
func abandonedWriteCannotOvertake(command string) func(*fixture) {
	return func(f *fixture) {
		var holding atomic.Bool
		held := make(chan *http.Request, 100)
		heldKeys := map[string]bool{}
		url := f.proxy(func(r *http.Request, body string) action {
			key := r.Header.Get("Idempotency-Key")
			if !heldKeys[key] && holding.CompareAndSwap(true, false) {
				heldKeys[key] = true
				held <- f.copyRequest(r, body)
			}
			if heldKeys[key] {
				return hang
			}
			return forward
		})

		c := f.connectWith(client.Config{URLs: []string{url}, Timeout: 4 * time.Second})
		holding.Store(true)
		c.want(command, "outcome unknown")
		abandoned := <-held

		holding.Store(true)
		c.want("put-in-background other/@ 1", "ok")
		<-held
		c.want("put @a 7", "ok")

		if status := deliver(abandoned); status != http.StatusUnprocessableEntity {
			f.t.Errorf("the abandoned write got status %d, want 422", status)
		}
		c.want("list @", "@a=7")
	}
}

// A registration's put has no idempotency key, so only its condition can stop a delayed copy.
func registrationCannotOvertake(f *fixture) {
	puts := make(chan *http.Request, 100)
	c := f.connect(f.proxy(func(r *http.Request, body string) action {
		if isWrite(r) {
			puts <- f.copyRequest(r, body)
		}
		return forward
	}))

	f.do(f.put("@a", "previous"))
	c.want("register @a up 3600", "ok")
	f.waitForValue("@a", "up")
	c.want("unregister", "ok")
	c.want("put @a later", "ok")

	deliver(<-puts)
	c.want("get @a", "later")
}

// An extra round trip could make the later write time out too, and so on forever.
func laterWriteReusesAbandonedSeries(f *fixture) {
	var requests atomic.Int32
	abandoned := make(chan *http.Request, 1)
	c := f.connect(f.proxy(func(r *http.Request, body string) action {
		switch requests.Add(1) {
		case 1:
			abandoned <- f.copyRequest(r, body)
			return dropRequest
		case 2:
			return http.StatusUnauthorized
		}
		return forward
	}))

	c.want("put @a 1", "outcome unknown")
	c.want("put @a 2", "ok")
	if n := requests.Load() - 2; n != 1 {
		f.t.Errorf("the later write took %d requests, want 1", n)
	}
	deliver(<-abandoned)
	c.want("get @a", "2")
}

// A lock is renewed and released even if an abandoned write that covers its key cannot be closed.
func lockSurvivesFullTable(f *fixture) {
	var renewals atomic.Int32
	keyed := firstThen(dropRequest, http.StatusUnauthorized)
	c := f.connect(f.proxy(func(r *http.Request, body string) action {
		if r.Header.Get("Idempotency-Key") != "" {
			return keyed(r, body)
		}
		if strings.Contains(body, "touch") {
			renewals.Add(1)
		}
		return forward
	}))

	c.want("lock @a 9 0", "ok")
	c.want("delete-prefix locks/@", "outcome unknown")
	before := renewals.Load()
	harness.Until(f.t, "a renewal", func() bool { return renewals.Load() > before })
	c.want("release", "ok")
	c.want("lock @a 9 0", "rejected ") // the abandoned write could delete the new lock
}

// Closing takes as long as a write, and the timeout is too short for both.
func TestWritesRecoverIfClosingLeavesTooLittleTime(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		latency := time.Hour
		db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
			return respondAfter(r, latency, writeResponse)
		})
		write := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 90*time.Millisecond)
			defer cancel()
			return db.Delete(ctx, "a")
		}
		_ = concurrently(write)

		latency = 60 * time.Millisecond
		if err := write(); errors.Is(err, client.ErrOutcomeUnknown) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the write that closed the series = %v, want it to time out unsent", err)
		}
		if err := write(); err != nil {
			t.Errorf("the next write: %v", err)
		}
	})
}

func TestWriteIsAbandonedAsSoonAsItIsCancelled(t *testing.T) {
	for _, cancelled := range []client.Op{client.Delete("a"), client.DeletePrefix("a")} {
		for _, later := range []client.Op{client.Delete("a"), client.DeletePrefix("a")} {
			inVirtualTime(t, func(t *testing.T) {
				keys := make(chan string, 10)
				var stuck sync.Once
				db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
					keys <- r.Header.Get("Idempotency-Key")
					var delay time.Duration
					stuck.Do(func() { delay = time.Minute })
					<-time.After(delay) // ignores the cancellation
					return respond(http.StatusOK, writeResponse)
				})

				ctx, cancel := context.WithCancel(t.Context())
				var wg sync.WaitGroup
				defer wg.Wait()
				wg.Go(func() { _, _ = db.Do(ctx, cancelled) })
				series, _, _ := strings.Cut(<-keys, ":2:")
				<-time.After(time.Second)
				cancel()

				if _, err := db.Do(t.Context(), later); err != nil {
					t.Fatal(err)
				}
				if key := <-keys; !strings.HasPrefix(key, series+":3:") {
					t.Errorf("%v after %v started with the key %s, want it to close %s", later, cancelled, key, series)
				}
			})
		}
	}
}

// With a full table, only the series that already have a record can be used.
func refusedSeriesIsNotReusedFirst(f *fixture) {
	var known atomic.Value
	arrived, refused := make(chan struct{}), make(chan struct{})
	resume := sync.OnceFunc(func() { close(refused) })
	defer resume()
	url := f.interceptingProxy(func(_ http.ResponseWriter, r *http.Request) {
		known.Store(strings.Split(r.Header.Get("Idempotency-Key"), ":")[1])
		close(arrived)
		<-refused // so that the next write needs a second series
		panic(http.ErrAbortHandler)
	}, func(w http.ResponseWriter, r *http.Request) {
		if strings.Split(r.Header.Get("Idempotency-Key"), ":")[1] == known.Load() {
			w.Header().Set("Dengine-Index", "7")
			fmt.Fprint(w, writeResponse)
			return
		}
		resume()
		w.Header().Set("Dengine-Outcome", "unknown") // as behind HAProxy
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, `{"error":"deduplication_full"}`)
	})

	c := f.connectWith(client.Config{URLs: []string{url}, Timeout: 4 * time.Second})
	c.want("put-in-background @a 1", "ok")
	<-arrived
	c.want("put @b 1", "outcome unknown")
	c.want("put @c 1", "ok")
}

// copyRequest returns a copy of a request that a proxy has received, addressed to the cluster.
func (f *fixture) copyRequest(r *http.Request, body string) *http.Request {
	late, _ := http.NewRequest(r.Method, f.url+r.URL.RequestURI(), strings.NewReader(body))
	late.Header = r.Header.Clone()
	return late
}

// deliver sends a request and returns its status, or 0 if there is no response.
func deliver(r *http.Request) int {
	resp, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	_, _ = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode
}

// An orderChecker abandons writes, and checks that they don't overtake later ones.
type orderChecker struct {
	shared  *client.Client // its writes are cancelled at random times
	delayed *client.Client // its writes are held back until the next one is acknowledged
	rounds  atomic.Int32
}

// holdKey is the context key for a function that takes a request instead of the network.
type holdKey struct{}

func newOrderChecker(t *testing.T, shared *client.Client, url string) *orderChecker {
	t.Helper()
	transport := roundTripFunc(func(r *http.Request) (*http.Response, error) {
		if hold, ok := r.Context().Value(holdKey{}).(func(*http.Request)); ok {
			hold(r)
			return nil, context.Canceled
		}
		return http.DefaultTransport.RoundTrip(r)
	})
	cfg := client.Config{URLs: []string{url}, Timeout: harness.WaitTimeout, Transport: transport}
	return &orderChecker{shared: shared, delayed: clientFor(t, cfg)}
}

func (o *orderChecker) keys() []string {
	prefix := fmt.Sprint("ordered/", o.rounds.Add(1), "/")
	return []string{prefix + "a", prefix + "b", prefix + "c"}
}

// checkDelayed abandons concurrent writes, and delivers each after the next write to its key.
func (o *orderChecker) checkDelayed(ctx context.Context) error {
	keys := o.keys()
	held := make([]*http.Request, len(keys))
	var calls, sent sync.WaitGroup
	sent.Add(len(keys))
	for i, key := range keys {
		calls.Go(func() {
			callCtx, cancel := context.WithCancel(ctx)
			defer cancel()
			_, _ = o.delayed.Put(context.WithValue(callCtx, holdKey{}, func(r *http.Request) {
				held[i] = r.Clone(ctx)
				sent.Done()
				sent.Wait() // so that each write has its own series
				cancel()
			}), key, "abandoned", 0)
		})
	}
	calls.Wait()

	for i, key := range keys {
		if _, err := o.delayed.Put(ctx, key, "later", 0); err != nil {
			return err
		}
		deliver(held[i])
	}
	return o.wantLater(ctx, keys...)
}

// checkCancelled cancels writes at random times, which may leave them in a batch or a paused node.
func (o *orderChecker) checkCancelled(ctx context.Context) error {
	for _, key := range o.keys() {
		callCtx, cancel := context.WithCancel(ctx)
		time.AfterFunc(rand.N(5*time.Millisecond), cancel)
		if _, err := o.shared.Put(callCtx, key, "abandoned", 0); err != nil && !errors.Is(err, context.Canceled) {
			return err
		}
		if _, err := o.shared.Put(ctx, key, "later", 0); err != nil {
			return err
		}
	}
	return nil
}

func (o *orderChecker) wantLater(ctx context.Context, prefixes ...string) error {
	for _, prefix := range prefixes {
		for it, err := range o.shared.List(ctx, prefix) {
			if err != nil {
				return err
			}
			if it.Value != "later" {
				return fmt.Errorf("an abandoned write to %s overtook a later one", it.Key)
			}
		}
	}
	return nil
}

// BenchmarkCancelledWrites reports how much of a shared client's rate of acknowledged writes is kept
// when 3% of the calls are cancelled in flight. The cancelled calls don't count, so the most is 97%.
func BenchmarkCancelledWrites(b *testing.B) {
	c := harness.Start(b, harness.Options{})
	db, err := client.New(client.Config{URLs: []string{c.Frontend}})
	if err != nil {
		b.Fatal(err)
	}

	for _, keys := range []int{10_000, 64, 1} {
		b.Run(fmt.Sprint("keys=", keys), func(b *testing.B) {
			var base, kept float64
			for b.Loop() {
				rate := writeRate(b, db, keys, 0, 0)
				latency := time.Duration(benchmarkWriters / rate * float64(time.Second))
				base += rate
				kept += writeRate(b, db, keys, 0.03, latency)
			}
			b.ReportMetric(base/float64(b.N), "writes/s")
			b.ReportMetric(100*kept/base, "%kept")
		})
	}
}

const benchmarkWriters = 64

// writeRate returns the acknowledged writes per second. It cancels the given share of the calls, each
// at a random time within latency.
func writeRate(b *testing.B, db *client.Client, keys int, share float64, latency time.Duration) float64 {
	var acknowledged atomic.Int64
	var wg sync.WaitGroup
	start := time.Now()
	for range benchmarkWriters {
		wg.Go(func() {
			for time.Since(start) < 250*time.Millisecond {
				ctx, cancel := context.WithCancel(b.Context())
				if rand.Float64() < share {
					time.AfterFunc(rand.N(latency), cancel)
				}
				if _, err := db.Put(ctx, fmt.Sprint("key/", rand.N(keys)), "value", 0); err == nil {
					acknowledged.Add(1)
				} else if ctx.Err() == nil {
					b.Error(err)
				}
				cancel()
			}
		})
	}
	wg.Wait()
	return float64(acknowledged.Load()) / time.Since(start).Seconds()
}
