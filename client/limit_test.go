package client_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
)

func getMany(db *client.Client) string {
	return summarize("ok", onlyErr(db.GetMany(context.Background(), "a", "b")))
}

func putLarge(db *client.Client) string {
	return summarize("ok", onlyErr(db.Put(context.Background(), "a", strings.Repeat("x", 60_000), 0)))
}

func TestUnbatchableCallsShareFewConnectionsDuringStall(t *testing.T) {
	const calls, stall = 1000, 1500 * time.Millisecond
	traced := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{})

	for name, call := range map[string]caller{"GetMany": getMany, "large Put": putLarge, "traced Get": getter(traced, "a")} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				end := time.Now().Add(stall)
				db, requests := batchingClient(t, 0, func(r *http.Request) (*http.Response, error) {
					return serveAfter(r, time.Until(end))
				})

				var wg sync.WaitGroup
				wg.Go(func() { wantAll(t, callMany(db, calls, call), calls, "ok") })
				time.Sleep(stall)
				sent := requests.Load()
				wg.Wait()

				// The first 64 stop counting after a second.
				if want := int32(128); sent != want {
					t.Errorf("client sent %d requests during the stall, want %d", sent, want)
				}
				if got, want := time.Since(end), 2*time.Second; got > want {
					t.Errorf("the backlog took %v, want at most %v", got, want)
				}
			})
		})
	}
}

// Only two of these writes fit in a batch, so batching alone would not save many connections.
func TestLargeBatchedWritesShareFewConnectionsDuringStall(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const calls, stall = 1000, 900 * time.Millisecond
		end := time.Now().Add(stall)
		db, requests := batchingClient(t, 0, func(r *http.Request) (*http.Response, error) {
			return serveAfter(r, time.Until(end))
		})

		put := writer(t.Context(), client.Put("a", strings.Repeat("x", 50_000), 0))
		var wg sync.WaitGroup
		wg.Go(func() { wantAll(t, callMany(db, calls, put), calls, "ok") })
		time.Sleep(stall)
		sent := requests.Load()
		wg.Wait()

		if sent > 64 {
			t.Errorf("client sent %d requests during the stall, want at most 64", sent)
		}
	})
}

// The backlog takes longer than the timeout, so some calls have to fail.
func TestBacklogDoesNotCostConnections(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db, _ := batchingClient(t, 2*time.Second, func(r *http.Request) (*http.Response, error) {
			resp, err := serveAfter(r, 180*time.Millisecond)
			if err != nil {
				t.Error("a request was cut short, want it not to have been sent")
			}
			return resp, err
		})
		db.SetUnpooled(new(roundTripFunc(func(r *http.Request) (*http.Response, error) {
			t.Error("a call that had only waited for its turn bypassed the idle connections")
			return serveAfter(r, 0)
		})))

		if results := callMany(db, 3000, getMany); results["unavailable"] == 0 {
			t.Errorf("results = %v, want some calls to fail", results)
		}
	})
}

func TestRenewalsAndLongPollsDoNotWaitForOtherCalls(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db, _ := batchingClient(t, 0, func(r *http.Request) (*http.Response, error) {
			body, _ := io.ReadAll(r.Body)
			isGetMany := r.URL.Path == "/kv/get" && strings.Contains(string(body), ",")
			switch {
			case isGetMany, r.Method == http.MethodPut:
				return hangForever(r)
			case r.URL.Path == "/kv/get":
				return respond(http.StatusOK, `{"items":[{"key":"locks/a","found":false}]}`)
			}
			return respond(http.StatusOK, writeResponse)
		})
		lock, err := db.TryLock(t.Context(), "a", time.Second)
		if err != nil {
			t.Fatal(err)
		}
		firstExpiry := lock.Expiry()

		var wg sync.WaitGroup
		wg.Go(func() { callMany(db, 100, putLarge) })
		wg.Go(func() { callMany(db, 100, getMany) })
		time.Sleep(400 * time.Millisecond)

		start := time.Now()
		if _, err := db.Wait(t.Context(), "b", 0); err != nil {
			t.Error(err)
		}
		if took := time.Since(start); took > 0 {
			t.Errorf("Wait took %v, want no delay", took)
		}
		if !lock.Expiry().After(firstExpiry) {
			t.Error("the lock was not renewed after a third of its TTL")
		}

		wg.Wait()
		_ = lock.Release() // the fake server reports the key as absent
	})
}
