package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// metricSum sums a metric over the series with the given label values, or over all series if none
// are given. For a histogram, it counts observations.
func metricSum(t *testing.T, gatherer prometheus.Gatherer, name string, labels ...string) (sum float64) {
	t.Helper()
	families, err := gatherer.Gather()
	if err != nil {
		t.Fatal(err)
	}

	for _, family := range families {
		for _, m := range family.GetMetric() {
			var values []string
			for _, label := range m.GetLabel() {
				values = append(values, label.GetValue())
			}
			if family.GetName() == name && (labels == nil || slices.Equal(values, labels)) {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
			}
		}
	}
	return sum
}

// eventLog records calls to OnCommit callbacks.
type eventLog struct {
	mu     sync.Mutex
	events []string
}

// recorder returns a callback that appends event to the log.
func (e *eventLog) recorder(event ...any) func() {
	return func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.events = append(e.events, fmt.Sprint(event...))
	}
}

// take returns the recorded events and clears the log.
func (e *eventLog) take() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	all := strings.Join(e.events, " ")
	e.events = nil
	return all
}

func TestCommitHookRunsOnlyAfterTransactionCommits(t *testing.T) {
	t.Parallel()
	n, _ := startNode(t, node.Config{}, nil)
	var e eventLog

	runs := 0
	err := n.Update(t.Context(), func(tx *node.Tx) error {
		runs++
		tx.Get("a")
		tx.Put("b", "written")
		tx.OnCommit(e.recorder("run", runs))
		tx.OnCommit(func() { panic("in OnCommit") })
		tx.OnCommit(func() { e.recorder(get(t, n, "b"))() })
		if runs == 1 {
			return n.Update(t.Context(), put("a", "a conflict"))
		}
		return nil
	})

	if err != nil {
		t.Errorf("Update: %v", err)
	}
	if got, want := e.take(), "run2 written"; got != want {
		t.Errorf("OnCommit callbacks recorded %q, want %q", got, want)
	}
	if got := metricSum(t, n.Metrics(), "dengine_node_program_failures_total"); got != 1 {
		t.Errorf("failure metric = %v after an OnCommit callback panicked, want 1", got)
	}

	// Both updates fail: the first returns an error, and the second adds to a non-numeric value.
	errApp := errors.New("application error")
	for _, result := range []error{errApp, nil} {
		err := n.Update(t.Context(), func(tx *node.Tx) error {
			tx.OnCommit(e.recorder("failed"))
			tx.Add("b", 1)
			return result
		})
		if err == nil {
			t.Errorf("Update succeeded, want an error (its callback incremented a non-numeric value and returned %v)", result)
		}
		if got := e.take(); got != "" {
			t.Errorf("OnCommit callbacks recorded %q after a failed Update, want no calls", got)
		}
	}
}

func TestCommitHookRunsOncePerCommittedRequest(t *testing.T) {
	t.Parallel()
	var e eventLog
	_, url := startNode(t, node.Config{RepeatUpdates: true}, func(n *node.Node) {
		n.HandleTx("/{status}", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
			status, _ := strconv.Atoi(r.PathValue("status"))
			tx.OnCommit(e.recorder(status))
			w.WriteHeader(status)
		})
	})

	for _, tt := range []struct {
		method, key            string
		status, wantStatusCode int
		wantEvents             string
	}{
		{"POST", "a", 201, 201, "201"},
		{"POST", "a", 201, 201, ""}, // replays the stored response
		{"POST", "b", 400, 400, ""},
		{"POST", "c", 503, 503, ""},
		{"GET", "d", 200, 500, ""},
	} {
		resp := send(t, tt.method, fmt.Sprint(url, "/", tt.status), "Idempotency-Key: "+tt.key)
		what := fmt.Sprintf("%s /%d", tt.method, tt.status)
		wantStatus(t, what, resp, tt.wantStatusCode)
		if got := e.take(); got != tt.wantEvents {
			t.Errorf("%s: OnCommit callbacks recorded %q, want %q", what, got, tt.wantEvents)
		}
	}
}

// If the context is cancelled mid-commit, the write is applied but the OnCommit callback never
// runs, not even on a retry. The test varies the timing of the cancellation until it hits that
// window.
func TestCommitHookIsSkippedIfOutcomeIsUnknown(t *testing.T) {
	t.Parallel()
	var e eventLog
	var attempts atomic.Int64
	type cancelKey struct{}
	cancelable := func(parent context.Context) context.Context {
		ctx, cancel := context.WithCancel(parent)
		return context.WithValue(ctx, cancelKey{}, cancel)
	}
	write := func(ctx context.Context, tx *node.Tx, key string) {
		tx.Put(key, "written")
		tx.Put("long", strings.Repeat("v", 512<<10)) // slow down the commit
		tx.OnCommit(e.recorder(key))
		time.AfterFunc(50*time.Microsecond<<(attempts.Load()%6), ctx.Value(cancelKey{}).(context.CancelFunc))
	}

	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /{key}", func(tx *node.Tx, _ http.ResponseWriter, r *http.Request) {
			write(r.Context(), tx, r.PathValue("key"))
		}, middlewareFunc(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(w, r.WithContext(cancelable(r.Context())))
		}))
	})
	post := func(key string) harness.Response { return send(t, "POST", url+"/"+key, "Idempotency-Key: "+key) }

	for name, outcomeUnknown := range map[string]func(key string) bool{
		"Update": func(key string) bool {
			ctx := cancelable(t.Context())
			err := n.Update(ctx, func(tx *node.Tx) error { write(ctx, tx, key); return nil })
			return errors.Is(err, node.ErrOutcomeUnknown)
		},
		"route": func(key string) bool { return post(key).Header.Get("Dengine-Outcome") == "unknown" },
	} {
		var key string
		harness.Until(t, name+" to commit with an unknown outcome", func() bool {
			e.take()
			key = fmt.Sprint("k", attempts.Add(1))
			return outcomeUnknown(key) && n.Update(t.Context(), put("later", "")) == nil && get(t, n, key) != ""
		})

		if name == "route" && post(key).Header.Get("Idempotency-Replayed") != "true" {
			t.Error("retry did not receive the stored response")
		}
		if got := e.take(); got != "" {
			t.Errorf("%s: OnCommit callbacks recorded %q, want no calls when the outcome is unknown", name, got)
		}
	}
}

// ScanBackward sees the transaction's own writes, and only conflicts with writes to the range that
// it actually visited.
func TestOnlyWritesInScannedRangeConflictWithReverseScan(t *testing.T) {
	t.Parallel()
	n, _ := startNode(t, node.Config{}, nil)
	for _, key := range []string{"a", "k/1", "k/3", "k/5", "k/7", "l"} {
		if err := n.Update(t.Context(), put(key, "")); err != nil {
			t.Fatal(err)
		}
	}

	for _, tt := range []struct {
		before, changed, want string
		runs                  int
	}{
		{"", "k/3", "k/7 k/6 k/5", 1},
		{"", "k/7", "k/7 k/6 k/5", 2},
		{"k/6", "k/7", "k/5 k/3 k/1", 1},
		{"k/6", "k/1", "k/5 k/3 k/1", 2},
		{"k/3", "k/0", "k/1 k/0", 2},
		{"z", "l", "k/7 k/6 k/5", 1},
		{"b", "a", "", 1},
	} {
		var keys []string
		runs := 0
		err := n.Update(t.Context(), func(tx *node.Tx) error {
			runs++
			keys = nil
			tx.Put("k/6", "")
			for key := range tx.ScanBackward("k/", tt.before) {
				keys = append(keys, key)
				if len(keys) == 3 {
					break
				}
			}
			tx.Delete("k/6")
			if runs == 1 {
				return n.Update(t.Context(), put(tt.changed, ""))
			}
			return nil
		})

		what := fmt.Sprintf("scan before %q with a concurrent write to %s", tt.before, tt.changed)
		if err != nil {
			t.Errorf("%s: %v", what, err)
		}
		if got := strings.Join(keys, " "); got != tt.want {
			t.Errorf("%s: keys = %q, want %q", what, got, tt.want)
		}
		if runs != tt.runs {
			t.Errorf("%s: transaction ran %d times, want %d", what, runs, tt.runs)
		}
	}
}

func TestPostponedTransactionWakesOnTimerOrWrite(t *testing.T) {
	t.Parallel()
	n, _ := startNode(t, node.Config{}, nil)
	errDone := errors.New("done")

	for name, transact := range map[string]func(context.Context, func(*node.Tx) error) error{
		"Update": n.Update, "View": n.View, "Watch": n.Watch,
	} {
		var wakeAt time.Time
		runs := 0
		err := transact(t.Context(), func(tx *node.Tx) error {
			runs++
			tx.Get(name)
			switch runs {
			case 1: // a time in the past reruns immediately
				return node.NotBefore(time.Time{})
			case 2: // a write wakes the transaction early
				return errors.Join(node.NotBefore(time.Now().Add(time.Hour)), n.Update(t.Context(), put(name, "")))
			case 3:
				wakeAt = time.Now().Add(30 * time.Millisecond)
				return node.NotBefore(wakeAt)
			}
			return errDone
		})
		if err != errDone {
			t.Errorf("%s = %v, want %v as returned by its callback", name, err, errDone)
		}
		if early := time.Until(wakeAt); early > 0 {
			t.Errorf("%s reran its callback %v before the requested time", name, early)
		}

		ctx, cancel := context.WithCancel(t.Context())
		err = transact(ctx, func(*node.Tx) error {
			cancel()
			return node.NotBefore(time.Time{})
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("%s with a cancelled context = %v, want Canceled", name, err)
		}
	}
}

func TestTouchChangesOnlyTTLOfExistingKey(t *testing.T) {
	t.Parallel()
	n, url := startNode(t, node.Config{KVAPI: true}, nil)
	if err := n.Update(t.Context(), put("k", "v")); err != nil {
		t.Fatal(err)
	}
	before := send(t, "GET", url+"/kv/k?raw")

	err := n.Update(t.Context(), func(tx *node.Tx) error {
		for key, want := range map[string]bool{"k": true, "missing": false} {
			if got := tx.Touch(key, time.Hour); got != want {
				t.Errorf("Touch(%q) = %t, want %t", key, got, want)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	after := send(t, "GET", url+"/kv/k?raw")
	wantBody(t, "touched key", after, "v")
	wantHeader(t, "touched key", after, "ETag", before.Header.Get("ETag"))
	if ttl, _ := time.ParseDuration(after.Header.Get("Dengine-TTL")); ttl.Round(10*time.Minute) != time.Hour {
		t.Errorf("TTL after Touch = %v, want about an hour", ttl)
	}
	wantStatus(t, "missing key", send(t, "GET", url+"/kv/missing"), 404)
}

func TestOnlyPermanentFailuresReturnErrInvalid(t *testing.T) {
	t.Parallel()
	n, _ := startNode(t, node.Config{MaxValueBytes: 1 << 20, MaxDataBytes: 1 << 20}, nil)
	view := func(_ context.Context, f func(*node.Tx) error) error { return n.ViewLocal(f) }

	for name, tt := range map[string]struct {
		transact func(context.Context, func(*node.Tx) error) error
		f        func(*node.Tx)
	}{
		"empty key":        {n.Update, func(tx *node.Tx) { tx.Put("", "") }},
		"long key":         {n.Update, func(tx *node.Tx) { tx.Put(strings.Repeat("k", 5000), "") }},
		"large value":      {n.Update, func(tx *node.Tx) { tx.Put("k", strings.Repeat("v", 2<<20)) }},
		"short TTL":        {n.Update, func(tx *node.Tx) { tx.PutWithTTL("k", "", time.Millisecond) }},
		"short TTL in add": {n.Update, func(tx *node.Tx) { tx.AddWithTTL("n", 1, time.Millisecond) }},
		"add to text":      {n.Update, func(tx *node.Tx) { tx.Put("k", "x"); tx.Add("k", 1) }},
		"write in View":    {n.View, func(tx *node.Tx) { tx.Delete("k") }},
		"write in Watch":   {n.Watch, func(tx *node.Tx) { tx.Delete("k") }},
		"OnCommit in read": {view, func(tx *node.Tx) { tx.OnCommit(func() {}) }},
		"too many reads": {n.Update, func(tx *node.Tx) {
			for i := range 10_001 {
				tx.Get(strconv.Itoa(i))
			}
			tx.Put("k", "")
		}},
	} {
		err := tt.transact(t.Context(), func(tx *node.Tx) error { tt.f(tx); return nil })
		if !errors.Is(err, node.ErrInvalid) || !errors.Is(err, node.ErrNotApplied) {
			t.Errorf("%s: error = %v, want ErrInvalid and ErrNotApplied", name, err)
		}
	}

	var err error
	for i := 0; err == nil && i < 100; i++ {
		err = n.Update(t.Context(), put(strconv.Itoa(i), strings.Repeat("v", 600<<10)))
	}
	if !errors.Is(err, node.ErrQuotaExceeded) || !errors.Is(err, node.ErrNotApplied) {
		t.Errorf("Update over quota = %v, want ErrQuotaExceeded and ErrNotApplied", err)
	}
	if errors.Is(err, node.ErrInvalid) {
		t.Errorf("Update over quota = %v, want an error that does not match ErrInvalid", err)
	}

	n.Close()
	err = n.Update(t.Context(), put("k", ""))
	if !errors.Is(err, node.ErrNotApplied) {
		t.Errorf("Update after Close = %v, want ErrNotApplied", err)
	}
	if errors.Is(err, node.ErrInvalid) {
		t.Errorf("Update after Close = %v, want an error that does not match ErrInvalid", err)
	}

	err = n.Watch(t.Context(), func(*node.Tx) error { return nil })
	if !errors.Is(err, node.ErrNotApplied) {
		t.Fatalf("Watch after Close = %v, want ErrNotApplied", err)
	}
	if strings.Contains(err.Error(), "write") {
		t.Errorf("Watch after Close = %q, want an error that does not mention a write", err)
	}
}

// A route that always conflicts shows up in the metrics and the log, but the response does not
// reveal the key.
func TestRepeatedTransactionConflictsAreLoggedAndCounted(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	const route = "POST /a/{id}"
	n, url := startNode(t, node.Config{Log: zap.New(core)}, func(n *node.Node) {
		n.HandleTx(route, func(tx *node.Tx, _ http.ResponseWriter, r *http.Request) {
			tx.Get("sessions/secret")
			tx.Put("a", "")
			// Slow each run down so that 10 s of conflicts do not burn much CPU.
			until := time.Now().Add(200 * time.Millisecond)
			err := n.Update(n.Context(), func(tx *node.Tx) error {
				if time.Now().Before(until) {
					return node.NotBefore(until)
				}
				tx.Put("sessions/secret", "")
				return nil
			})
			if err != nil {
				t.Error(err)
			}
		})
	})

	resp := send(t, "POST", url+"/a/1")
	wantCode(t, "POST", resp, "contended")
	wantBodyContains(t, "POST", resp, "slow transaction") // points to the log entry
	if strings.Contains(resp.Body, "sessions") {
		t.Errorf("response leaks the conflicting key: %q", resp.Body)
	}

	entries := logs.FilterMessage("slow transaction").All()
	if len(entries) != 1 {
		t.Fatalf("logged %d slow transactions, want 1", len(entries))
	}
	fields := entries[0].ContextMap()
	runs := fields["runs"].(int64)
	if got := fields["route"]; got != route {
		t.Errorf("the log reports a slow transaction on route %v, want %s", got, route)
	}
	if got := fields["conflict"]; got != "sessions/" {
		t.Errorf("the log reports a conflict on key prefix %v, want sessions/", got)
	}
	if runs < 2 {
		t.Errorf("the log reports %d transaction attempts, want at least 2", runs)
	}
	if got := fields["took"].(time.Duration); got < 10*time.Second {
		t.Errorf("the log reports that the transaction took %v, want at least 10s", got)
	}

	// Read the metrics through a separate registry, like an application that uses Open.
	registry := prometheus.NewRegistry()
	registry.MustRegister(n.Metrics())
	if got := metricSum(t, registry, "dengine_node_route_conflicts_total", route); got != float64(runs) {
		t.Errorf("transaction conflict metric = %v, want %d (one per attempt)", got, runs)
	}
	if got := metricSum(t, registry, "dengine_node_route_duration_seconds", "5xx", route); got != 1 {
		t.Errorf("5xx response count = %v, want 1", got)
	}
	if got := metricSum(t, registry, "dengine_node_leader"); got != 1 {
		t.Errorf("dengine_node_leader metric on the leader = %v, want 1", got)
	}
}
