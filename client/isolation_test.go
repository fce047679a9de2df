package client_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node"
)

// During an election, a healthy server rejects a batch but holds a lone write. Moving on would be
// a mistake, because the next address may be the leader that has just hung.
func TestClientStaysOnServerThatRejectsOneBatch(t *testing.T) {
	t.Parallel()
	f, ctx := newBatchFixture(t, node.Config{}), t.Context()
	healthy := f.proxy(firstThen(http.StatusServiceUnavailable, forward))
	var strayRequests atomic.Int32
	next := f.proxy(func(*http.Request, string) action {
		strayRequests.Add(1)
		return forward
	})

	results := sendBatch(t, f.clientAt(healthy, next), adder(ctx, "ok/a"), adder(ctx, "ok/b"))

	wantResults(t, results, "1", "1")
	if got := strayRequests.Load(); got != 0 {
		t.Errorf("the second server received %d requests after the first rejected a batch, want 0", got)
	}
}

func TestBatchedWritesFailOverFromUnavailableServer(t *testing.T) {
	t.Parallel()
	f, ctx := newBatchFixture(t, node.Config{}), t.Context()
	unavailable := f.proxy(func(*http.Request, string) action { return http.StatusServiceUnavailable })

	results := sendBatch(t, f.clientAt(unavailable, f.url), adder(ctx, "ok/a"), adder(ctx, "secret"))

	wantResults(t, results, "1", "forbidden")
}

// On a slow link, a small read would time out waiting for megabytes of other callers' values.
func TestSmallReadDoesNotWaitForManyLargeValues(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	large := strings.Repeat("x", 32<<10)
	var callers []caller
	var want []string
	for i := range 20 {
		key := fmt.Sprint("ok/", i)
		f.do(f.put(key, large))
		callers = append(callers, getter(t.Context(), key))
		want = append(want, large)
	}
	callers = append(callers, getter(t.Context(), "ok/text"))
	want = append(want, "text")

	wantResults(t, sendBatch(t, f.client(forward), callers...), want...)
	f.wantAlone(12) // only eight of the large values fit in the response
}

// The keys are rewritten in the order of cancellation, so the most recently used series is always
// the wrong one.
func TestCancelledWritesCannotOverwriteLaterWrites(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	db, arrived, resume := f.bypassedClient()
	var callers []caller
	var cancels []context.CancelFunc
	for _, key := range []string{"ok/put", "ok/txn", "ok/dir/a", "ok/unrelated"} {
		ctx, cancel := context.WithCancel(t.Context())
		callers = append(callers, writer(ctx, f.put(key, "old")))
		cancels = append(cancels, cancel)
	}
	results := sendBatch(t, db, append(callers, adder(t.Context(), "ok/n"))...)

	<-arrived
	for i, cancel := range cancels {
		cancel()
		wantResults(t, results[i:i+1], "unknown")
	}
	f.do(f.put("ok/put", "new"))
	f.do(f.put("ok/other", "new"), f.put("ok/txn", "new"))
	f.do(client.DeletePrefix("ok/dir/"))

	resume()
	wantResults(t, results[len(cancels):], "1")
	for key, want := range map[string]string{"ok/put": "new", "ok/txn": "new", "ok/dir/a": "not found"} {
		if got := getter(t.Context(), key)(f.other); got != want {
			t.Errorf("after the cancelled writes reached the node, Get(%q) = %q, want %q", key, got, want)
		}
	}
}
