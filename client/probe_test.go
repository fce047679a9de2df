package client_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/node"
	"github.com/google/go-cmp/cmp"
)

const roundTripTime = 100 * time.Millisecond

// batchingClient is like fakeClient, but it batches calls and counts its requests.
func batchingClient(t *testing.T, timeout time.Duration, f roundTripFunc) (*client.Client, *atomic.Int32) {
	var requests atomic.Int32
	db := fakeClient(t, timeout, func(r *http.Request) (*http.Response, error) {
		requests.Add(1)
		return f(r)
	})
	db.EnableBatching()
	return db, &requests
}

// serveAfter executes a get of key "a", a put or a batch of them after a delay and a round trip.
func serveAfter(r *http.Request, delay time.Duration) (*http.Response, error) {
	body, mediaType := []byte("ok"), "application/octet-stream"
	switch r.URL.Path {
	case "/kv/get":
		body, mediaType = (&kvbinary.Header{Items: 1}).Append(nil), kvbinary.MediaType
		body = kvbinary.AppendItem(body, kvbinary.Item[string]{Key: "a", Value: "ok", ETag: 7})
	case "/kv/batch":
		text, _ := io.ReadAll(r.Body)
		writes, _ := kvbinary.ParseWrites(text, 1000, 1000)
		body = kvbinary.AppendResults(nil, slices.Repeat([]kvbinary.Result{{Status: http.StatusOK}}, len(writes)))
	}

	resp, err := respondAfter(r, max(delay, 0)+roundTripTime, string(body))
	if err == nil {
		resp.Header.Set("Content-Type", mediaType)
	}
	return resp, err
}

// rejectAfter responds after a delay, as a server without a leader does.
func rejectAfter(r *http.Request, delay time.Duration) (*http.Response, error) {
	resp, err := respondAfter(r, delay, "")
	if err == nil {
		resp.StatusCode = http.StatusServiceUnavailable
		resp.Header.Set("Dengine-Outcome", "not-applied")
	}
	return resp, err
}

// callMany makes n concurrent calls and counts their results.
func callMany(db *client.Client, n int, call caller) map[string]int {
	counts := map[string]int{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for range n {
		wg.Go(func() {
			result := call(db)
			mu.Lock()
			defer mu.Unlock()
			counts[result]++
		})
	}
	wg.Wait()
	return counts
}

func wantAll(t *testing.T, got map[string]int, n int, result string) {
	t.Helper()
	if diff := cmp.Diff(map[string]int{result: n}, got); diff != "" {
		t.Errorf("number of calls by result (-want +got):\n%s", diff)
	}
}

func TestBacklogIsSentInBatchesAfterOutage(t *testing.T) {
	// Each outage ends after 5 s, which is also when the client gives up on a hung server.
	const calls, outage = 1000, 5 * time.Second
	outages := map[string]func(r *http.Request, remaining time.Duration) (*http.Response, error){
		"no leader": func(r *http.Request, remaining time.Duration) (*http.Response, error) {
			if isBatch(r) && remaining > 0 {
				return rejectAfter(r, 2*roundTripTime)
			}
			return serveAfter(r, remaining)
		},
		"first server hangs": func(r *http.Request, _ time.Duration) (*http.Response, error) {
			if r.URL.Host == "a:1" {
				return hangForever(r)
			}
			return serveAfter(r, 0)
		},
		"retries are lost": func(r *http.Request, remaining time.Duration) (*http.Response, error) {
			switch {
			case remaining <= 0:
				return serveAfter(r, 0)
			case isBatch(r) || remaining > time.Second:
				return rejectAfter(r, time.Second)
			}
			return hangForever(r)
		},
	}

	for name, serve := range outages {
		for kind, call := range map[string]caller{
			"reads":  getter(context.Background(), "a"),
			"writes": writer(context.Background(), client.Put("a", "1", 0)),
		} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					end := time.Now().Add(outage)
					db, requests := batchingClient(t, time.Minute, func(r *http.Request) (*http.Response, error) {
						return serve(r, time.Until(end))
					})

					var prompt atomic.Int32
					results := callMany(db, calls, func(db *client.Client) string {
						result := call(db)
						if time.Since(end) < time.Second {
							prompt.Add(1)
						}
						return result
					})

					wantAll(t, results, calls, "ok")
					// Probes that were lost have to time out.
					if got, want := prompt.Load(), int32(calls*3/4); got < want {
						t.Errorf("%d calls finished within a second of the outage, want at least %d", got, want)
					}
					if got, want := requests.Load(), int32(calls*3/4); got > want {
						t.Errorf("client sent %d requests, want at most %d", got, want)
					}
				})
			})
		}
	}
}

// A write that waits for its turn must not be sent so late that its deadline leaves it in doubt.
func TestWaitingWritesAreReportedAsDefiniteFailures(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const calls = 500
		db, _ := batchingClient(t, 2*time.Second, func(r *http.Request) (*http.Response, error) {
			return rejectAfter(r, 2*roundTripTime)
		})

		wantAll(t, callMany(db, calls, writer(t.Context(), client.Put("a", "1", 0))), calls, "unavailable")
	})
}

// An overloaded service is late for many of its deadlines, and sending those calls alone would slow
// it down further.
func TestUrgentCallsAreBatchedOnlyInLargeNumbers(t *testing.T) {
	for calls, wantBatches := range map[int]bool{20: false, 200: true} {
		inVirtualTime(t, func(t *testing.T) {
			var batched atomic.Bool
			db, _ := batchingClient(t, 400*time.Millisecond, func(r *http.Request) (*http.Response, error) {
				if isBatch(r) {
					batched.Store(true)
				}
				return serveAfter(r, 0)
			})

			wantAll(t, callMany(db, calls, getter(t.Context(), "a")), calls, "ok")
			if got := batched.Load(); got != wantBatches {
				t.Errorf("%d urgent calls: batched = %t, want %t", calls, got, wantBatches)
			}
		})
	}
}

func TestWritesRetriedInBatchAreExecutedOnce(t *testing.T) {
	t.Parallel()
	f := newBatchFixture(t, node.Config{})
	const calls = 100
	db := f.clientAt(f.proxy(firstThen(dropResponse, forward)))

	for _, result := range sendBatch(t, db, slices.Repeat([]caller{adder(t.Context(), "ok/n")}, calls)...) {
		if got := <-result; strings.Trim(got, "0123456789") != "" {
			t.Errorf("Add = %s, want a sum", got)
		}
	}

	if got := f.get("ok/n").Value; got != fmt.Sprint(calls) {
		t.Errorf("counter = %s, want %d", got, calls)
	}
}
