package client_test

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// The response is lost, so each put must also match its retry, which is encoded differently.
func TestBatchedPutsPreserveValues(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	values := []string{"plain <text>", `"`, `\n`, "\n", "é", "\xff"}
	var callers []caller
	for i, value := range values {
		callers = append(callers, writer(t.Context(), f.put(fmt.Sprint("ok/", i), value)))
	}

	for _, batches := range []action{forward, dropResponse} {
		results := sendBatch(t, f.client(batches), callers...)
		for i, want := range values {
			wantResults(t, results[i:i+1], "ok")
			if got := f.get(fmt.Sprint("ok/", i)).Value; got != want {
				t.Errorf("value stored by a batched put = %q, want %q", got, want)
			}
		}
	}
	f.wantAlone(int32(len(values)))
}

// The batch's response is lost. A retry that differed from its write would get 422, and one that was
// not recognised would fail its condition or add twice.
func TestLoneRetryMatchesEveryKindOfBatchedWrite(t *testing.T) {
	t.Parallel()
	f, ctx := newBatchFixture(t, node.Config{}), t.Context()
	etag := f.get("ok/text").ETag

	results := sendBatch(t, f.client(dropResponse),
		writer(ctx, client.Put("ok/ttl", "1", 90*time.Minute+time.Nanosecond)),
		writer(ctx, client.Put("ok/empty", "", 0)),
		writer(ctx, client.Delete("ok/missing")),
		writer(ctx, client.Delete("ok/text"), client.If("ok/text", etag), client.IfAbsent("ok/\xff"), client.Put("ok/\xff", "\x00", time.Hour)),
		writer(ctx, client.DeletePrefix("ok/dir/"), client.AddWithTTL("ok/n", -7, time.Hour)),
	)

	wantResults(t, results, "ok", "ok", "ok", "ok", "ok")
	f.wantAlone(5)
	if got := f.get("ok/n").Value; got != "-7" {
		t.Errorf("sum = %s, want -7", got)
	}
}

func TestBatchesOfWritesFitInWhatHAProxyCanRetry(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	var largest atomic.Int64
	db := f.clientAt(f.proxy(func(r *http.Request, _ string) action {
		if !isBatch(r) {
			f.alone.Add(1)
		} else if r.ContentLength > 110_000 {
			largest.Store(r.ContentLength)
		}
		return forward
	}))
	_, release := db.HoldBatches()
	release()

	var next atomic.Int32
	counts := callMany(db, 200, func(db *client.Client) string {
		i := int(next.Add(1))
		return writer(t.Context(), f.put(fmt.Sprint("ok/", i), strings.Repeat(`"`, i*7919%50_000)))(db)
	})

	wantAll(t, counts, 200, "ok")
	f.wantAlone(0)
	if size := largest.Load(); size != 0 {
		t.Errorf("a batch had %d bytes, want at most 110,000", size)
	}
}

// Values are not all that takes room in a batch.
func TestEveryPartOfWriteCountsTowardsSizeOfBatch(t *testing.T) {
	long := strings.Repeat("x", 850)
	for name, ops := range map[string][]client.Op{
		"idempotency keys": {client.Put("a", long[:810], 0)},
		"keys":             {client.Delete(long)},
		"operations":       {client.IfAbsent("a"), client.Put("a", long, 0)},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				db, _ := batchingClient(t, 0, func(r *http.Request) (*http.Response, error) {
					if r.ContentLength > 110_000 {
						t.Errorf("a batch had %d bytes, want at most 110,000", r.ContentLength)
					}
					return serveAfter(r, roundTripTime)
				})
				_, release := db.HoldBatches()

				var wg sync.WaitGroup
				for range 200 {
					wg.Go(func() { writer(t.Context(), ops...)(db) })
				}
				synctest.Wait()
				release()
				wg.Wait()
			})
		})
	}
}

func TestClaimedContentLengthReservesLittleMemory(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db, _ := batchingClient(t, 0, func(*http.Request) (*http.Response, error) {
			body := io.NopCloser(iotest.ErrReader(io.ErrUnexpectedEOF))
			return &http.Response{StatusCode: http.StatusOK, ContentLength: 1 << 60, Body: body}, nil
		})

		if got := getter(t.Context(), "a")(db); got != "unavailable" {
			t.Errorf("result = %q, want unavailable", got)
		}
	})
}

// readers stores a value of each size, and returns a caller that reads it along with its result.
func (f *batchFixture) readers(sizes ...int) (callers []caller, want []string) {
	for i, size := range sizes {
		key, value := fmt.Sprint("ok/", i), strings.Repeat("x", size)
		f.do(f.put(key, value))
		callers = append(callers, getter(f.t.Context(), key))
		want = append(want, value)
	}
	return callers, want
}

func TestLargeValuesOfSimilarSizeAreReadInOneRoundTrip(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	callers, want := f.readers(30_000, 31_000, 32_000, 20_000)

	wantResults(t, sendBatch(t, f.client(forward), callers...), want...)
	f.wantAlone(0)
}

func TestKeyIsReadAloneWhileItsValueIsLarge(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	callers, _ := f.readers(100_000)
	var requests []string
	var mu sync.Mutex
	db := f.clientAt(f.proxy(func(r *http.Request, _ string) action {
		mu.Lock()
		defer mu.Unlock()
		requests = append(requests, map[bool]string{true: "batch", false: "alone"}[isBatch(r)])
		return forward
	}))
	_, release := db.HoldBatches()
	release()

	callers[0](db)
	callers[0](db)
	f.readers(10)
	callers[0](db)
	callers[0](db)

	mu.Lock()
	defer mu.Unlock()
	if diff := cmp.Diff([]string{"batch", "alone", "alone", "alone", "batch"}, requests); diff != "" {
		t.Errorf("requests (-want +got):\n%s", diff)
	}
}

func TestBatchesOfReadsShrinkUntilValuesFit(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	callers, want := f.readers(slices.Repeat([]int{30_000}, 40)...)
	db := f.client(forward)
	wantResults(t, sendBatch(t, db, callers...), want...)
	harness.Until(t, "the client to learn the size", func() bool { return db.ReadsPerBatch() < len(callers) })
	f.alone.Store(0)

	var next atomic.Int32
	counts := callMany(db, len(callers), func(db *client.Client) string { return callers[next.Add(1)-1](db) })
	wantAll(t, counts, len(callers), want[0])
	f.wantAlone(0)
}

func TestBatchedReadReturnsBeforeLargerValuesHaveArrived(t *testing.T) {
	t.Parallel()
	body, server := io.Pipe()
	db, _ := batchingClient(t, harness.WaitTimeout, func(r *http.Request) (*http.Response, error) {
		if !isBatch(r) {
			return respondAfter(r, 0, "retried")
		}
		return &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {kvbinary.MediaType}}, Body: body}, nil
	})
	results := sendBatch(t, db, getter(t.Context(), "large"), getter(t.Context(), "small"), getter(t.Context(), "small"))

	page := (&kvbinary.Header{Items: 2}).Append(nil)
	page = kvbinary.AppendItem(page, kvbinary.Item[string]{Key: "small", Value: "1", ETag: 1})
	page = kvbinary.AppendItem(page, kvbinary.Item[string]{Key: "large", Value: "never complete", ETag: 2})
	server.Write(page[:len(page)-1])
	wantResults(t, results[1:], "1", "1")

	server.Close()
	wantResults(t, results[:1], "retried")
}

// Nodes of the previous version refuse the binary form in a request, and ignore it in Accept.
func TestCallsWorkWithoutBinaryForm(t *testing.T) {
	t.Parallel()
	f, ctx := newBatchFixture(t, node.Config{}), t.Context()
	db := f.clientAt(f.proxy(func(r *http.Request, _ string) action {
		r.Header.Del("Accept")
		if r.Header.Get("Content-Type") == kvbinary.MediaType {
			r.Header.Set("Content-Type", "application/unknown")
		}
		return forward
	}))
	wantResults(t, sendBatch(t, db, writer(ctx, client.Put("ok/\xff", "\xfe", time.Hour)), getter(ctx, "ok/text")), "ok", "text")

	list := func(db *client.Client) (items []string) {
		for it, err := range db.List(ctx, "ok/") {
			items = append(items, fmt.Sprint(it.Key, it.Value, it.ETag, it.Expires.IsZero(), err))
		}
		return items
	}
	if diff := cmp.Diff(list(f.other), list(db)); diff != "" {
		t.Errorf("listed items (-binary +JSON):\n%s", diff)
	}
}

func TestBatchOfReadsSaysIfLargeValuesAreLikely(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	callers, _ := f.readers(100, 20_000)
	small, large := callers[0], callers[1]
	hints := make(chan bool, 10)
	db := f.clientAt(f.proxy(func(r *http.Request, _ string) action {
		hints <- r.URL.Query().Has("large")
		return forward
	}))
	_, release := db.HoldBatches()
	release()

	var got []bool
	for _, read := range []caller{small, large, large, small, small} {
		read(db)
		got = append(got, <-hints)
	}
	if diff := cmp.Diff([]bool{false, false, true, true, false}, got); diff != "" {
		t.Errorf("batches with ?large (-want +got):\n%s", diff)
	}
}
