package client_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/node"
)

// During an election, a healthy server rejects a batch but holds a lone write. Moving on would be
// a mistake, because the next address may be the leader that has just hung.
func TestRejectedBatchDoesNotSwitchAddress(t *testing.T) {
	t.Parallel()
	f, ctx := newBatchFixture(t, node.Config{}), t.Context()
	healthy := f.proxy(firstThen(http.StatusServiceUnavailable, forward))
	var strays atomic.Int32
	next := f.proxy(func(*http.Request, string) fate {
		strays.Add(1)
		return forward
	})

	results := sendBatch(t, f.clientAt(healthy, next), adder(ctx, "ok/a"), adder(ctx, "ok/b"))

	wantResults(t, results, "1", "1")
	if got := strays.Load(); got != 0 {
		t.Errorf("requests to the next address = %d, want 0", got)
	}
}

func TestBatchedWritesLeaveUnavailableServer(t *testing.T) {
	t.Parallel()
	f, ctx := newBatchFixture(t, node.Config{}), t.Context()
	unavailable := f.proxy(func(*http.Request, string) fate { return http.StatusServiceUnavailable })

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
