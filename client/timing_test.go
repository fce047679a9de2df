package client_test

import (
	"context"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/google/go-cmp/cmp"
)

// roundTripFunc is a fake cluster for tests that run in virtual time and so cannot use the network.
type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// fakeClient returns a client with two addresses, a:1 and b:1, whose requests are handled by f.
func fakeClient(t *testing.T, timeout time.Duration, f roundTripFunc) *client.Client {
	t.Helper()
	return clientFor(t, client.Config{URLs: []string{"a:1", "b:1"}, Transport: f, Timeout: timeout})
}

func respond(status int, body string) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.Header().Set("Dengine-Index", "7")
	w.Header().Set("ETag", `"7"`)
	w.Header().Set("Content-Type", "application/octet-stream")
	w.WriteHeader(status)
	_, _ = w.WriteString(body)
	return w.Result(), nil
}

// respondAfter responds with 200 after a delay, unless the request is cancelled first.
func respondAfter(r *http.Request, delay time.Duration, body string) (*http.Response, error) {
	select {
	case <-r.Context().Done():
		return nil, r.Context().Err()
	case <-time.After(delay):
		return respond(http.StatusOK, body)
	}
}

const writeResponse = `{"results":[{"etag":"\"7\""}]}`

func TestWriteRetryTimeIsBounded(t *testing.T) {
	// A write could be executed twice if it were retried after the cluster had forgotten its
	// Idempotency-Key.
	for timeout, want := range map[time.Duration]time.Duration{0: 15 * time.Second, time.Hour: 5 * time.Minute} {
		inVirtualTime(t, func(t *testing.T) {
			db := fakeClient(t, timeout, func(*http.Request) (*http.Response, error) {
				return respond(http.StatusGatewayTimeout, "")
			})

			start := time.Now()
			err := db.Delete(t.Context(), "a")

			if !errors.Is(err, client.ErrUnavailable) {
				t.Errorf("timeout %v: Delete = %v, want ErrUnavailable", timeout, err)
			}
			if took := time.Since(start); took < want || took > want+time.Second {
				t.Errorf("timeout %v: Delete gave up after %v, want %v to %v", timeout, took, want, want+time.Second)
			}
		})
	}
}

// Simulate a process that is paused during its first attempt for so long that the cluster forgets
// the Idempotency-Key.
func TestWriteIsNotRetriedAfterLongProcessPause(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		attempts := 0
		db := fakeClient(t, 0, func(*http.Request) (*http.Response, error) {
			attempts++
			<-time.After(10 * time.Minute)
			return nil, io.ErrUnexpectedEOF
		})

		if _, err := db.Do(t.Context(), client.Add("a", 1)); !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("write error after a 10-minute process pause = %v, want ErrUnavailable", err)
		}
		if attempts != 1 {
			t.Errorf("write was sent %d times, want once", attempts)
		}
	})
}

func TestWriteSucceedsOnSlowCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
			return respondAfter(r, 8*time.Second, writeResponse)
		})
		if _, err := db.Put(t.Context(), "a", "1", 0); err != nil {
			t.Errorf("Put with 8s latency: %v", err)
		}
	})
}

// slowReader returns one byte every 4 s.
type slowReader struct {
	ctx    context.Context
	reader io.Reader
}

func (r slowReader) Read(p []byte) (int, error) {
	select {
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	case <-time.After(4 * time.Second):
		return r.reader.Read(p[:1])
	}
}

// A download that keeps making progress is limited only by the call's timeout.
func TestSlowDownloadContinuesUntilTimeout(t *testing.T) {
	for timeout, want := range map[time.Duration]error{time.Hour: nil, time.Minute: client.ErrUnavailable} {
		inVirtualTime(t, func(t *testing.T) {
			db := fakeClient(t, timeout, func(r *http.Request) (*http.Response, error) {
				resp, err := respond(http.StatusOK, "")
				resp.Body = io.NopCloser(slowReader{r.Context(), strings.NewReader(strings.Repeat("x", 30))})
				return resp, err
			})

			start := time.Now()
			_, err := db.Get(t.Context(), "a")

			if !errors.Is(err, want) {
				t.Errorf("timeout %v: Get error = %v, want %v", timeout, err, want)
			}
			if took := time.Since(start); took > timeout {
				t.Errorf("Get took %v, want at most %v", took, timeout)
			}
		})
	}
}

func hangForever(r *http.Request) (*http.Response, error) { return respondAfter(r, 24*time.Hour, "") }

func TestCallsRespectTimeouts(t *testing.T) {
	get := func(ctx context.Context, db *client.Client) error { return onlyErr(db.Get(ctx, "a")) }
	add := func(ctx context.Context, db *client.Client) error { return onlyErr(db.Add(ctx, "a", 1)) }
	tryLock := func(ctx context.Context, db *client.Client) error { return onlyErr(db.TryLock(ctx, "a", time.Minute)) }
	lock := func(ctx context.Context, db *client.Client) error { return onlyErr(db.Lock(ctx, "a", time.Minute)) }
	wait := func(ctx context.Context, db *client.Client) error { return onlyErr(db.Wait(ctx, "a", 0)) }
	register := func(ctx context.Context, db *client.Client) error {
		return onlyErr(db.Register(ctx, "a", "", time.Minute))
	}

	const ctxTimeout = time.Minute
	for _, tt := range []struct {
		name          string
		call          func(context.Context, *client.Client) error
		timeout, want time.Duration
		wantErr       error
	}{
		{"Get", get, time.Second, time.Second, client.ErrUnavailable},
		{"Get", get, 0, 15 * time.Second, client.ErrUnavailable},
		{"Get", get, time.Hour, ctxTimeout, context.DeadlineExceeded},
		{"Add", add, time.Second, time.Second, client.ErrOutcomeUnknown},
		{"TryLock", tryLock, time.Second, time.Second, client.ErrUnavailable},
		{"TryLock", tryLock, 0, 5 * time.Second, client.ErrUnavailable},
		{"Lock", lock, time.Second, ctxTimeout, context.DeadlineExceeded},
		{"Lock", lock, time.Second, ctxTimeout, client.ErrUnavailable},
		{"Wait", wait, time.Second, ctxTimeout, context.DeadlineExceeded},
		{"Register", register, time.Second, ctxTimeout, context.DeadlineExceeded},
	} {
		inVirtualTime(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), ctxTimeout)
			defer cancel()

			start := time.Now()
			err := tt.call(ctx, fakeClient(t, tt.timeout, hangForever))

			if !errors.Is(err, tt.wantErr) {
				t.Errorf("%s with timeout %v: error = %v, want %v", tt.name, tt.timeout, err, tt.wantErr)
			}
			if took := time.Since(start); took != tt.want {
				t.Errorf("%s with timeout %v returned after %v, want %v", tt.name, tt.timeout, took, tt.want)
			}
		})
	}
}

func onlyErr[T any](_ T, err error) error { return err }

func TestWatchFailsOverFromHungServer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host == "a:1" && r.URL.Query().Has("wait") {
				return hangForever(r)
			}
			return respond(http.StatusOK, `{"items":[{"key":"k","etag":"1","value":"`+r.URL.Host+`"}],"since":"s"}`)
		})

		start := time.Now()
		for items, err := range db.Watch(t.Context(), "") {
			if err != nil {
				t.Fatalf("Watch: %v", err)
			}
			if items["k"].Value == "b:1" {
				break
			}
		}

		if took := time.Since(start).Round(time.Second); took != 6*time.Second {
			t.Errorf("watch failed over from the hung server after %v, want 6s", took)
		}
	})
}

// Services often pass in their own requests' contexts, which may be cancelled before an attempt
// times out. The client must still switch away from a hung server.
func TestClientAvoidsHungServerAfterCallIsCancelled(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host == "a:1" {
				return hangForever(r)
			}
			return respond(http.StatusOK, writeResponse)
		})

		for i, want := range []error{context.Canceled, nil} {
			ctx, cancel := context.WithCancel(t.Context())
			timer := time.AfterFunc(2*time.Second, cancel)
			if err := db.Delete(ctx, "a"); !errors.Is(err, want) {
				t.Errorf("with the first server hung, Delete call #%d returned %v, want %v", i+1, err, want)
			}
			timer.Stop()
			cancel()
		}
	})
}

// Each call is too short to fail over by itself, but their waits add up until the client switches
// servers.
func TestClientAvoidsHungServerAfterManyShortTimeouts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db := fakeClient(t, 50*time.Millisecond, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host == "a:1" {
				return hangForever(r)
			}
			return respond(http.StatusOK, writeResponse)
		})

		failures := 0
		for failures < 100 && db.Delete(t.Context(), "a") != nil {
			failures++
		}

		if failures != 20 {
			t.Errorf("%d calls timed out before the client switched servers, want 20", failures)
		}
	})
}

// Concurrent calls whose deadlines are shorter than the server's latency must not make the client
// switch to the next address, which is dead.
func TestClientStaysOnHealthyServerDespiteShortTimeouts(t *testing.T) {
	limits := []time.Duration{time.Microsecond, 50 * time.Millisecond, 300 * time.Millisecond, 550 * time.Millisecond}
	for _, limit := range limits {
		inVirtualTime(t, func(t *testing.T) {
			const latency = 600 * time.Millisecond
			db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
				if r.URL.Host == "b:1" {
					return hangForever(r)
				}
				return respondAfter(r, latency, writeResponse)
			})

			for range 10 {
				_ = concurrently(func() error {
					ctx, cancel := context.WithTimeout(t.Context(), limit)
					defer cancel()
					return db.Delete(ctx, "a")
				})

				start := time.Now()
				if err := db.Delete(t.Context(), "b"); err != nil {
					t.Fatalf("Delete failed after earlier calls hit their %v timeout: %v", limit, err)
				}
				if took := time.Since(start); took != latency {
					t.Fatalf("after earlier calls hit their %v timeout, Delete took %v, want %v", limit, took, latency)
				}
			}
		})
	}
}

// A wait that expires without seeing a change must not make the client switch addresses, since the
// next one may be dead.
func TestClientStaysOnServerAfterLongPollTimesOut(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host != "a:1" {
				t.Errorf("client switched to server %s, want it to stay on the first server", r.URL.Host)
			}
			if r.URL.Query().Has("wait") {
				return hangForever(r)
			}
			return respond(http.StatusOK, "unchanged")
		})

		for range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			if _, err := db.Wait(ctx, "a", 7); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Wait on an unchanged key returned %v, want context.DeadlineExceeded", err)
			}
			cancel()
		}
	})
}

// The server takes 20 ms to reject each attempt. The deadline must never interrupt the last
// attempt, or the outcome would be unknown.
func TestRejectedWriteIsReportedAsDefiniteFailure(t *testing.T) {
	for timeout := time.Second; timeout < 3*time.Second; timeout += 7 * time.Millisecond {
		inVirtualTime(t, func(t *testing.T) {
			db := fakeClient(t, timeout, func(r *http.Request) (*http.Response, error) {
				resp, err := respondAfter(r, 20*time.Millisecond, "")
				if err == nil {
					resp.StatusCode = http.StatusServiceUnavailable
					resp.Header.Set("Dengine-Outcome", "not-applied")
				}
				return resp, err
			})

			err := db.Delete(t.Context(), "a")
			if !errors.Is(err, client.ErrUnavailable) {
				t.Fatalf("timeout %v: Delete = %v, want ErrUnavailable", timeout, err)
			}
			if errors.Is(err, client.ErrOutcomeUnknown) {
				t.Fatalf("timeout %v: Delete = %v, want a definite failure because the server rejected every attempt", timeout, err)
			}
		})
	}
}

// lockServer is a fake server that stores a single key. Writes take writeLatency and are executed
// even if the client gives up.
type lockServer struct {
	writeLatency time.Duration
	start        time.Time

	mu       sync.Mutex
	value    string // base64-encoded
	down     bool
	renewals []time.Duration // relative to start
}

var valueField = regexp.MustCompile(`"value_base64":"(.*?)"`)

func (s *lockServer) roundTrip(r *http.Request) (*http.Response, error) {
	body, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	down, value := s.down, s.value
	s.mu.Unlock()

	switch {
	case down:
		return respondAfter(r, time.Hour, "")
	case r.URL.Path == "/kv/get" && value == "":
		return respond(http.StatusOK, `{"items":[{}]}`)
	case r.URL.Path == "/kv/get":
		return respond(http.StatusOK, `{"items":[{"etag":"7","value_base64":"`+value+`"}]}`)
	}

	time.AfterFunc(s.writeLatency-time.Nanosecond, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if put := valueField.FindSubmatch(body); put != nil {
			s.value = string(put[1])
		} else if r.Method == http.MethodPut {
			s.value = base64.StdEncoding.EncodeToString(body)
		} else if strings.Contains(string(body), "touch") {
			s.renewals = append(s.renewals, time.Since(s.start).Round(time.Second))
		} else {
			s.value = ""
		}
	})
	return respondAfter(r, s.writeLatency, writeResponse)
}

// TryLock must read the key within 5 s, but that limit does not apply to Lock.
func TestLockSucceedsOnSlowCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
			return respondAfter(r, 4*time.Second, `{"items":[{}],"results":[{"etag":"7"}]}`)
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		lock, err := db.Lock(ctx, "a", time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		_ = lock.Release() // fails because the fake server doesn't store the key
	})
}

func TestLockRenewsAndExpiresOnSchedule(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := &lockServer{writeLatency: time.Second, start: time.Now()}
		lock, err := fakeClient(t, 0, s.roundTrip).Lock(t.Context(), "a", 100*time.Second)
		if err != nil {
			t.Fatal(err)
		}

		time.AfterFunc(70*time.Second, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.down = true
		})
		<-lock.Context.Done()

		if diff := cmp.Diff([]time.Duration{34 * time.Second, 67 * time.Second}, s.renewals); diff != "" {
			t.Errorf("lock renewal times (-want +got):\n%s", diff)
		}
		// The TTL is measured from when the last renewal was sent, at 66 s, rather than from its
		// response.
		if got, want := time.Since(s.start), 146*time.Second; got != want {
			t.Errorf("lock was lost after %v, want %v", got, want)
		}
		if got, want := lock.Expiry().Sub(s.start), 166*time.Second; got != want {
			t.Errorf("lock expires after %v, want %v", got, want)
		}
		if err := lock.Release(); !errors.Is(err, client.ErrLockLost) {
			t.Errorf("releasing a lost lock returned %v, want ErrLockLost", err)
		}
	})
}

// If a lock was renewed in time, Release must not report it as lost just because the cluster is
// down.
func TestLockIsNotReportedLostIfReleasedDuringOutage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := &lockServer{writeLatency: time.Millisecond}
		lock, err := fakeClient(t, 0, s.roundTrip).Lock(t.Context(), "a", 2*time.Second)
		if err != nil {
			t.Fatal(err)
		}

		s.down = true
		err = lock.Release()

		if !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("releasing a lock during an outage returned %v, want ErrUnavailable", err)
		}
		if errors.Is(err, client.ErrLockLost) {
			t.Errorf("releasing a lock during an outage returned %v, want an error that does not match ErrLockLost", err)
		}
	})
}

func TestLockAndRegisterLeaveNoKeyIfCancelled(t *testing.T) {
	for name, call := range map[string]func(context.Context, *client.Client){
		"Lock":     func(ctx context.Context, db *client.Client) { _, _ = db.Lock(ctx, "a", time.Hour) },
		"Register": func(ctx context.Context, db *client.Client) { _, _ = db.Register(ctx, "a", "up", time.Hour) },
	} {
		inVirtualTime(t, func(t *testing.T) {
			s := &lockServer{writeLatency: time.Second}
			ctx, cancel := context.WithTimeout(t.Context(), s.writeLatency/2)
			defer cancel()

			call(ctx, fakeClient(t, 0, s.roundTrip))
			<-time.After(time.Minute)

			s.mu.Lock()
			defer s.mu.Unlock()
			if s.value != "" {
				t.Errorf("%s left its key behind after being cancelled", name)
			}
		})
	}
}
