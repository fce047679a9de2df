package client_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

// slowBody is read at 1 Mbit/s.
type slowBody struct{ io.Reader }

func (b slowBody) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p[:min(len(p), 1250)])
	time.Sleep(time.Duration(n) * 8 * time.Microsecond)
	return n, err
}

func (slowBody) Close() error { return nil }

// slowLinkClient returns a client whose batches are transferred at 1 Mbit/s, and the number of calls
// that it has sent alone, which never get a response. Key "a" has the given value.
func slowLinkClient(t *testing.T, timeout time.Duration, value string) (*client.Client, *atomic.Int32) {
	var alone atomic.Int32
	db, _ := batchingClient(t, timeout, func(r *http.Request) (*http.Response, error) {
		if !isBatch(r) {
			alone.Add(1)
			return respondAfter(r, time.Hour, "")
		}

		r.Body = slowBody{r.Body}
		resp, err := serveAfter(r, 0)
		if err == nil && r.URL.Path == "/kv/get" {
			page := kvbinary.AppendItem((&kvbinary.Header{Items: 1}).Append(nil), kvbinary.Item[string]{Key: "a", Value: value, ETag: 7})
			resp.Body = slowBody{bytes.NewReader(page)}
		}
		return resp, err
	})
	return db, &alone
}

// A second copy would compete with the batch for the link, so that neither arrived in time.
func TestCallIsNotRepeatedWhileItsBatchMakesProgress(t *testing.T) {
	value := strings.Repeat("x", 50_000) // takes 400 ms, which is more than half of the timeout
	tests := map[string]struct {
		call caller
		want string
	}{
		"read":  {getter(context.Background(), "a"), value},
		"write": {writer(context.Background(), client.Put("a", value, 0)), "ok"},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				db, alone := slowLinkClient(t, 700*time.Millisecond, value)

				if got := <-sendBatch(t, db, test.call)[0]; got != test.want {
					t.Errorf("result = %.100q, want %.100q", got, test.want)
				}
				if n := alone.Load(); n != 0 {
					t.Errorf("client sent %d more copies, want none", n)
				}
			})
		})
	}
}

func TestSmallWriteDoesNotWaitForLargeOnes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db, _ := slowLinkClient(t, 0, "")
		large := writer(t.Context(), client.Put("a", strings.Repeat("x", 30_000), 0))
		results, release := queueBatch(t, db, large, large, writer(t.Context(), client.Put("b", "1", 0)))

		start := time.Now()
		release()
		wantResults(t, results[2:], "ok")
		if took := time.Since(start); took > 2*roundTripTime {
			t.Errorf("the small write took %v, want at most %v", took, 2*roundTripTime)
		}
		wantResults(t, results[:2], "ok", "ok")
	})
}

// By the end of the batch, it could be too late to read a key that the node has omitted.
func TestReadsLeaveBatchWhoseLargeValuesArriveSlowly(t *testing.T) {
	tests := map[string]struct {
		valueBytes, keys int
		wantAlone        int32
	}{
		"large values": {30_000, 8, 6},
		"small values": {1000, 100, 0},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				value := strings.Repeat("x", test.valueBytes)
				page := (&kvbinary.Header{Items: test.keys}).Append(nil)
				var callers []caller
				for i := range test.keys {
					page = kvbinary.AppendItem(page, kvbinary.Item[string]{Key: strconv.Itoa(i), Value: value, ETag: 7})
					callers = append(callers, getter(t.Context(), strconv.Itoa(i)))
				}

				var alone atomic.Int32
				db, _ := batchingClient(t, 0, func(r *http.Request) (*http.Response, error) {
					resp, err := serveAfter(r, 0)
					switch {
					case err != nil:
					case isBatch(r):
						resp.Body = slowBody{bytes.NewReader(page)}
					default:
						alone.Add(1)
						resp.Body = io.NopCloser(strings.NewReader(value))
					}
					return resp, err
				})

				wantResults(t, sendBatch(t, db, callers...), slices.Repeat([]string{value}, test.keys)...)
				time.Sleep(time.Minute) // the fake body ignores that the batch is cancelled
				if got := alone.Load(); got != test.wantAlone {
					t.Errorf("client read %d keys alone, want %d", got, test.wantAlone)
				}
			})
		})
	}
}
