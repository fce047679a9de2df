package client_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http/httptrace"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

var leaderFaults = flag.Int("faults", 2, "number of leader kills and pauses in each test of them")

// TestSharedClientSurvivesLeaderFaults kills and pauses leaders while 32 goroutines share a client.
// It repeats each fault without batching, and logs the stalls of both for comparison. Some writes are
// abandoned, and must not overtake later ones.
func TestSharedClientSurvivesLeaderFaults(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	db := clientFor(t, client.Config{URLs: []string{c.Frontend}, Timeout: harness.WaitTimeout})
	w := &sharedWorkload{t: t, db: db, start: time.Now(), adds: map[string]int{}}
	w.order = newOrderChecker(t, db, c.Frontend)
	unbatched := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{})

	stalls := map[string][]time.Duration{}
	batchedTraffic := map[string]float64{}
	for i := range *leaderFaults {
		fault := []string{"kill", "pause"}[i%2]
		stalls[fault+", alone"] = append(stalls[fault+", alone"], w.runFault(unbatched, c, fault))

		before := balancerMetrics(t, c)
		stalls[fault+", batched"] = append(stalls[fault+", batched"], w.runFault(t.Context(), c, fault))
		for name, value := range balancerMetrics(t, c) {
			batchedTraffic[name] += value - before[name]
		}
	}

	w.checkHistory()
	if err := w.order.wantLater(t.Context(), "ordered/"); err != nil {
		t.Error(err)
	}
	checkBatched(t, batchedTraffic, "read")
	checkBatched(t, batchedTraffic, "write")
	for _, name := range slices.Sorted(maps.Keys(stalls)) {
		s := slices.Sorted(slices.Values(stalls[name]))
		t.Logf("%s: %d faults, median stall %v, longest %v", name, len(s), s[len(s)/2], slices.Max(s))
	}
}

// HAProxy resends whole batches by itself, to any node.
func TestSharedClientSurvivesLeaderFaultsBehindHAProxy(t *testing.T) {
	t.Parallel()
	if _, err := harness.LookPath("haproxy"); err != nil {
		harness.Skip(t, "haproxy", "is not in PATH; .ci/install installs it")
	}
	c := harness.Start(t, harness.Options{NoLB: true})
	proxy := failover.Frontend{Name: "haproxy", Program: "haproxy", ConfigFile: "deploy/proxies/haproxy.cfg", Args: []string{"-f", "FILE"}}
	url := proxy.Start(t, c, "..")

	db := clientFor(t, client.Config{URLs: []string{url}, Timeout: harness.WaitTimeout})
	w := &sharedWorkload{t: t, db: db, start: time.Now(), adds: map[string]int{}, order: newOrderChecker(t, db, url)}
	for i := range *leaderFaults {
		w.runFault(t.Context(), c, []string{"kill", "pause"}[i%2])
	}

	w.checkHistory()
	if err := w.order.wantLater(t.Context(), "ordered/"); err != nil {
		t.Error(err)
	}
}

func balancerMetrics(t *testing.T, c *harness.Cluster) map[string]float64 {
	t.Helper()
	metrics, err := c.Metrics(c.LB, harness.WaitTimeout)
	if err != nil {
		t.Fatal(err)
	}
	return metrics
}

// checkBatched checks that the balancer counted clearly more operations than requests in a class.
func checkBatched(t *testing.T, metrics map[string]float64, class string) {
	t.Helper()
	operations := metrics[`dengine_lb_operations_total{class="`+class+`"}`]
	var requests float64
	for name, value := range metrics {
		if strings.HasPrefix(name, `dengine_lb_requests_total{class="`+class+`"`) {
			requests += value
		}
	}

	t.Logf("%.0f %ss took %.0f requests", operations, class, requests)
	if limit := operations * 3 / 4; requests >= limit {
		t.Errorf("%s calls took %.0f HTTP requests, want batching to keep that below %.0f", class, requests, limit)
	}
}

// sharedWorkload makes concurrent calls through one client and records their history.
type sharedWorkload struct {
	t     *testing.T
	db    *client.Client
	start time.Time
	order *orderChecker

	mu      sync.Mutex
	history []porcupine.Operation
	adds    map[string]int // acknowledged increments by key
}

// runFault kills or pauses the leader during a burst of calls, and returns the duration of the
// slowest call. Short bursts keep requests in flight at the fault without using much CPU time.
func (w *sharedWorkload) runFault(ctx context.Context, c *harness.Cluster, fault string) time.Duration {
	const goroutines, rounds = 32, 480
	leader := c.Leader()
	first := len(w.history)

	var started atomic.Int32
	var wg sync.WaitGroup
	for range goroutines {
		wg.Go(func() {
			for n := started.Add(1); n <= rounds; n = started.Add(1) {
				switch {
				case n == rounds/3 && fault == "kill":
					leader.Kill()
				case n == rounds/3:
					leader.Signal(syscall.SIGSTOP)
				case n == 2*rounds/3 && fault == "pause":
					// Writes have resumed, so the old leader wakes up deposed, with stale requests.
					leader.Signal(syscall.SIGCONT)
				}

				step := w.readThenWrite
				switch n % 32 {
				case 1:
					step = w.order.checkDelayed
				case 17:
					step = w.order.checkCancelled
				}
				if err := step(ctx); err != nil {
					w.t.Errorf("call failed during a leader %s: %v", fault, err)
					return
				}
			}
		})
	}
	wg.Wait()
	if w.t.Failed() {
		w.t.FailNow()
	}

	if fault == "kill" {
		leader.Start()
	}
	c.WaitReady()
	c.WaitCaughtUp(leader)

	var stall time.Duration
	for _, op := range w.history[first:] {
		stall = max(stall, time.Duration(op.Return-op.Call))
	}
	return stall.Round(time.Millisecond)
}

// readThenWrite reads a random key and then increments, overwrites or swaps it.
func (w *sharedWorkload) readThenWrite(ctx context.Context) error {
	kind := []string{"add", "put", "swap"}[rand.N(3)]
	key := fmt.Sprint("register/", rand.N(16))
	if kind == "add" {
		key = fmt.Sprint("counter/", rand.N(8))
	}

	seen, err := w.record(ctx, keyCall{kind: "get", key: key})
	if err != nil {
		return err
	}
	_, err = w.record(ctx, keyCall{kind: kind, key: key, value: fmt.Sprint(rand.Int64()), etag: seen.etag})
	return err
}

// record makes a call and adds it to the history.
func (w *sharedWorkload) record(ctx context.Context, call keyCall) (keyState, error) {
	start := time.Since(w.start)
	state, err := call.run(ctx, w.db)
	end := time.Since(w.start)
	if err != nil {
		return keyState{}, fmt.Errorf("%s %s: %w", call.kind, call.key, err)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.history = append(w.history,
		porcupine.Operation{Input: call, Output: state, Call: int64(start), Return: int64(end)})
	if call.kind == "add" {
		w.adds[call.key]++
	}
	return state, nil
}

// checkHistory checks that the counters are exact and that each key's history is linearizable.
func (w *sharedWorkload) checkHistory() {
	for key, want := range w.adds {
		got, err := w.record(w.t.Context(), keyCall{kind: "get", key: key})
		if err != nil {
			w.t.Fatal(err)
		}
		if got.value != strconv.Itoa(want) {
			w.t.Errorf("final value of %s = %s, want %d (the number of acknowledged increments)", key, got.value, want)
		}
	}

	byKey := map[string][]porcupine.Operation{}
	for _, op := range w.history {
		key := op.Input.(keyCall).key
		byKey[key] = append(byKey[key], op)
	}
	model := porcupine.Model{
		Init: func() any { return keyState{} },
		Step: func(state, call, result any) (bool, any) {
			return call.(keyCall).step(state.(keyState), result.(keyState))
		},
	}
	for key, history := range byKey {
		if got := porcupine.CheckOperationsTimeout(model, history, harness.WaitTimeout); got != porcupine.Ok {
			w.t.Errorf("linearizability check of key %s returned %v, want %v", key, got, porcupine.Ok)
		}
	}
	w.t.Logf("checked %d calls", len(w.history))
}

// keyState is what a call read or wrote. It is zero for a missing key or a failed swap.
type keyState struct {
	value string
	etag  uint64
}

// keyCall is a get, add, put or swap of one key.
type keyCall struct {
	kind, key string
	value     string // for a put or swap
	etag      uint64 // the ETag that a swap expects
}

func (c keyCall) run(ctx context.Context, db *client.Client) (keyState, error) {
	ops := []client.Op{client.Put(c.key, c.value, 0)}
	switch c.kind {
	case "get":
		it, err := db.Get(ctx, c.key)
		if errors.Is(err, client.ErrNotFound) {
			return keyState{}, nil
		}
		return keyState{it.Value, it.ETag}, err
	case "add":
		ops = []client.Op{client.Add(c.key, 1)}
	case "swap":
		ops = append(ops, client.If(c.key, c.etag))
	}

	results, err := db.Do(ctx, ops...)
	switch {
	case errors.Is(err, client.ErrConditionFailed):
		return keyState{}, nil
	case err != nil:
		return keyState{}, err
	case c.kind == "add":
		return keyState{fmt.Sprint(results[0].Sum), results[0].ETag}, nil
	}
	return keyState{c.value, results[0].ETag}, nil
}

// step reports whether the call can return result in the given state, and returns the next state.
func (c keyCall) step(state, result keyState) (bool, keyState) {
	switch {
	case c.kind == "get":
		return result == state, state
	case c.kind == "swap" && c.etag != state.etag:
		return result == keyState{}, state
	case c.kind == "add":
		count, _ := strconv.Atoi(state.value) // a missing key counts as 0
		return result.value == strconv.Itoa(count+1), result
	}
	return result.etag > state.etag, result
}
