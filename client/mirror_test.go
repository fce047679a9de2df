package client_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

func openMirror(t *testing.T, db *client.Client, prefix string) *client.Mirror {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel() // the mirror must outlive this

	m, err := db.Mirror(ctx, prefix)
	if err != nil {
		t.Fatalf("Mirror: %v", err)
	}
	t.Cleanup(m.Close)
	return m
}

// Through any faults, a copy shows one state, never goes back, and is never older than it claims or than
// a call to Sync.
func TestMirrorKeepsItsPromisesThroughFaults(t *testing.T) {
	for seed := range uint64(6) {
		inVirtualTime(t, func(t *testing.T) {
			f, db := newFakeFeed(t, feedFaults{})
			f.keepWriting(t, 130*time.Millisecond)
			m := openMirror(t, db, "")

			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()

			var mu sync.Mutex
			previous := m.Snapshot()
			last := writeNumber(t, previous.Items)
			inspect := func() int {
				mu.Lock()
				defer mu.Unlock()

				s := m.Snapshot()
				number := writeNumber(t, s.Items)
				if number < last {
					t.Errorf("seed %d: the copy went back from write %d to %d", seed, last, number)
				}
				if want := f.lastWriteBefore(s.Confirmed); number < want {
					t.Errorf("seed %d: the copy shows write %d, but claims to be as new as write %d", seed, number, want)
				}
				if writeNumber(t, previous.Items) != last {
					t.Errorf("seed %d: an earlier snapshot was modified", seed)
				}
				last, previous = number, s
				return number
			}

			var wg sync.WaitGroup
			wg.Go(func() {
				random := rand.New(rand.NewPCG(seed, 0))
				lags := []time.Duration{0, 0, 200 * time.Millisecond, 2 * time.Second, 5 * time.Second}
				for pause(ctx, time.Duration(random.IntN(8000))*time.Millisecond) {
					f.setFaults(feedFaults{lag: lags[random.IntN(len(lags))], down: random.IntN(6) == 0, noStreams: random.IntN(10) == 0})
				}
			})
			for caller := range seed % 3 {
				wg.Go(func() {
					for pause(ctx, time.Duration(5+caller)*time.Second) {
						want := f.lastWriteBefore(time.Now())
						if m.Sync(ctx) == nil && inspect() < want {
							t.Errorf("seed %d: Sync returned without write %d", seed, want)
						}
					}
				})
			}

			for !t.Failed() && pause(ctx, 40*time.Millisecond) {
				inspect()
			}
			cancel()
			wg.Wait()

			f.setFaults(feedFaults{})
			time.Sleep(20 * time.Second)
			synctest.Wait()
			if got, want := inspect(), f.lastWriteBefore(time.Now()); got < want {
				t.Errorf("seed %d: after the faults, the copy shows write %d, want %d", seed, got, want)
			}
		})
	}
}

func TestIdleMirrorStaysConfirmed(t *testing.T) {
	for faults, limit := range map[feedFaults]time.Duration{{}: 4 * time.Second, {noStreams: true}: 6 * time.Second} {
		inVirtualTime(t, func(t *testing.T) {
			f, db := newFakeFeed(t, faults)
			m := openMirror(t, db, "")

			for range 1300 {
				time.Sleep(time.Second)
				if age := time.Since(m.Confirmed()); age > limit {
					t.Fatalf("%+v: last confirmed %v ago, want at most %v", faults, age, limit)
				}
			}
			if _, streams := f.requests(); streams < 3 {
				t.Errorf("%+v: opened %d streams, want new ones before the clocks drift apart", faults, streams)
			}
		})
	}
}

func TestMirrorIgnoresHeartbeatsThatProveNothing(t *testing.T) {
	for name, events := range map[string]string{
		"within a round":  pageEvent(1, feedFaults{}.page(1, 2, true, "a")) + heartbeatEvent(1, 2*time.Second),
		"from the future": heartbeatEvent(1, 25*time.Second),
	} {
		inVirtualTime(t, func(t *testing.T) {
			db, _ := scriptedStream(t, func(ctx context.Context, w io.Writer) {
				_, _ = io.WriteString(w, pageEvent(1, `{"items":[]}`))
				pause(ctx, 2*time.Second)
				_, _ = io.WriteString(w, events)
			})

			start := time.Now()
			m := openMirror(t, db, "")
			time.Sleep(3 * time.Second)
			if claim := m.Confirmed().Sub(start); claim != 0 {
				t.Errorf("a heartbeat %s confirmed the copy %v after the start, want 0s", name, claim)
			}
		})
	}
}

// On a link that is too slow for every state, polls skip states and a stream falls further behind.
func TestMirrorLeavesStreamThatLags(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db, sent := scriptedStream(t, func(ctx context.Context, w io.Writer) {
			_, _ = io.WriteString(w, pageEvent(1, `{"items":[]}`))
			for n := time.Duration(0); ctx.Err() == nil; n++ {
				_, _ = io.WriteString(w, heartbeatEvent(1, n*time.Second))
				pause(ctx, 2*time.Second)
			}
		})
		openMirror(t, db, "")

		time.Sleep(9 * time.Second)
		if len(sent) != 3 {
			t.Errorf("sent %d requests, want a poll, the stream and another poll", len(sent))
		}
	})
}

func TestConcurrentSyncsShareRequests(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		f, db := newFakeFeed(t, feedFaults{lag: 100 * time.Millisecond})
		m := openMirror(t, db, "")

		var wg sync.WaitGroup
		for range 100 {
			time.Sleep(time.Millisecond / 2)
			want := f.write()
			wg.Go(func() {
				if err := m.Sync(t.Context()); err != nil {
					t.Errorf("Sync: %v", err)
				}
				if it, _ := m.Get("a"); int(it.ETag) < want {
					t.Errorf("after Sync, the copy shows write %d, want at least %d", it.ETag, want)
				}
			})
		}
		wg.Wait()

		if polls, _ := f.requests(); polls > 4 {
			t.Errorf("sent %d polls, want at most 4", polls)
		}
	})
}

func TestMirrorReportsOutagesAndRejections(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		start := time.Now()
		db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
			switch {
			case time.Since(start) > time.Minute:
				return respond(http.StatusUnauthorized, `{"error":"unauthorized"}`)
			case r.URL.Query().Get("since") == "":
				return respond(http.StatusOK, feedFaults{}.page(1, 1, false, "a"))
			}
			return respond(http.StatusServiceUnavailable, "")
		})
		m, closed := openMirror(t, db, ""), openMirror(t, db, "")

		if err := m.Sync(t.Context()); !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("Sync during an outage = %v, want ErrUnavailable", err)
		}
		if err := m.Err(); err != nil {
			t.Errorf("Err during an outage = %v, want nil", err)
		}
		time.AfterFunc(time.Second, closed.Close)
		if err := closed.Sync(t.Context()); !errors.Is(err, client.ErrClosed) {
			t.Errorf("Sync interrupted by Close = %v, want ErrClosed", err)
		}

		<-m.Done()
		if e, _ := errors.AsType[*client.Error](m.Err()); e == nil || e.Code != "unauthorized" {
			t.Errorf("Err = %v, want the rejection", m.Err())
		}
		if _, ok := m.Get("a"); !ok {
			t.Error("the stopped mirror has lost its last state")
		}
		if _, err := db.Mirror(t.Context(), ""); !errors.As(err, new(*client.Error)) {
			t.Errorf("Mirror = %v, want the rejection", err)
		}
	})
}

func TestMirrorFollowsClusterThroughFailover(t *testing.T) {
	t.Parallel()
	cluster := nodetest.Start(t, nil)
	db := clientFor(t, client.Config{URLs: []string{cluster.URL}, Timeout: harness.WaitTimeout})
	followed, synced := openMirror(t, db, "m/"), openMirror(t, db, "m/")

	values := []string{"", "plain", "\"\\\n\n\u2028é", "\xff\x00", strings.Repeat("large", 100_000)}
	t.Run("the shortcut knows the pages of nodes", func(t *testing.T) { testPagesAreScanned(t, db, cluster.URL, values) })

	for i := range 4 * len(values) {
		if i == 2*len(values)+2 {
			cluster.CrashLeader()
		}

		changed := followed.Changed()
		key, value := fmt.Sprint("m/\xfe", i), values[i%len(values)]
		if _, err := db.Do(t.Context(), client.DeletePrefix("m/"), client.Put(key, value, 0), client.Put("m", strconv.Itoa(i), 0)); err != nil {
			t.Fatal(err)
		}
		if err := synced.Sync(t.Context()); err != nil {
			t.Fatalf("Sync: %v", err)
		}
		select {
		case <-changed:
		case <-time.After(harness.WaitTimeout):
			t.Fatalf("write %d was not signalled", i)
		}

		for _, m := range []*client.Mirror{followed, synced} {
			items := m.Snapshot().Items
			if it, ok := items[key]; !ok || it.Value != value || len(items) != 1 {
				t.Fatalf("after write %d, the copy has %d keys and the value %.50q, want only %.50q", i, len(items), it.Value, value)
			}
		}
	}
}

// A change to the nodes' JSON would otherwise only make watches slower.
func testPagesAreScanned(t *testing.T, db *client.Client, url string, values []string) {
	for _, value := range values[:len(values)-1] {
		if _, err := db.Put(t.Context(), "scan/"+value, value, time.Hour); err != nil {
			t.Fatal(err)
		}
	}

	for lines := bufio.NewScanner(harness.OpenWatch(t, url+"/kv?prefix=scan/").Response.Body); lines.Scan(); {
		if data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data: ")); ok {
			if !client.ScansPage(data) {
				t.Errorf("could not scan %s", data)
			}
			return
		}
	}
	t.Error("the stream had no page")
}
