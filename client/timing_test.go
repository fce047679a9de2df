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
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/google/go-cmp/cmp"
)

// roundTripFunc is a fake cluster for tests that run in virtual time and so cannot use the network.
type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// fakeClient returns a client with two addresses, a:1 and b:1, whose requests are handled by f.
func connect(t *testing.T, timeout time.Duration, f transport) *client.Client {
	t.Helper()
	return clientFor(t, client.Config{URLs: []string{"a:1", "b:1"}, Transport: f, Timeout: timeout})
}

func respond(status int, body string) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.Header().Set("Dengine-Index", "7")
	w.Header().Set("ETag", `"7"`)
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

const written = `{"results":[{"etag":"\"7\""}]}`

func TestTimeForRetries(t *testing.T) {
	// A write could be executed twice if it were retried after the cluster had forgotten its
	// Idempotency-Key.
	for timeout, want := range map[time.Duration]time.Duration{0: 15 * time.Second, time.Hour: 5 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			db := connect(t, timeout, func(*http.Request) (*http.Response, error) {
				return respond(http.StatusGatewayTimeout, "")
			})

			began := time.Now()
			err := db.Delete(t.Context(), "a")

			if !errors.Is(err, client.ErrUnavailable) {
				t.Errorf("timeout %v: Delete = %v, want ErrUnavailable", timeout, err)
			}
			if took := time.Since(began); took < want || took > want+time.Second {
				t.Errorf("timeout %v: Delete gave up after %v, want %v to %v", timeout, took, want, want+time.Second)
			}
		})
	}
}

// Simulate a process that is paused during its first attempt for so long that the cluster forgets
// the Idempotency-Key.
func TestWriteIsNotRepeatedAfterAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attempts := 0
		db := connect(t, 0, func(*http.Request) (*http.Response, error) {
			attempts++
			<-time.After(10 * time.Minute)
			return nil, io.ErrUnexpectedEOF
		})

		if _, err := db.Do(t.Context(), client.Add("a", 1)); !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("Do = %v, want ErrUnavailable", err)
		}
		if attempts != 1 {
			t.Errorf("write was sent %d times, want once", attempts)
		}
	})
}

func TestSlowClusterTakesWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := connect(t, 0, func(r *http.Request) (*http.Response, error) { return respondAfter(r, 8*time.Second, written) })
		if _, err := db.Put(t.Context(), "a", "1", 0); err != nil {
			t.Errorf("Put with 8s latency: %v", err)
		}
	})
}

// slowReader returns one byte every 4 s.
type slowReader struct {
	ctx  context.Context
	from io.Reader
}

func (r slowReader) Read(p []byte) (int, error) {
	select {
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	case <-time.After(4 * time.Second):
		return r.from.Read(p[:1])
	}
}

// A download that keeps making progress is limited only by the call's timeout.
func TestSlowDownload(t *testing.T) {
	for timeout, want := range map[time.Duration]error{time.Hour: nil, time.Minute: client.ErrUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			db := connect(t, timeout, func(r *http.Request) (*http.Response, error) {
				body := slowReader{r.Context(), strings.NewReader(`{"items":[{"key":"a","etag":"1"}]}`)}
				return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(body)}, nil
			})

			began := time.Now()
			_, err := db.Get(t.Context(), "a")

			if !errors.Is(err, want) {
				t.Errorf("timeout %v: Get error = %v, want %v", timeout, err, want)
			}
			if took := time.Since(began); took > timeout {
				t.Errorf("Get took %v, want at most %v", took, timeout)
			}
		})
	}
}

func hangForever(r *http.Request) (*http.Response, error) { return respondAfter(r, 24*time.Hour, "") }

func TestCallsEndInTime(t *testing.T) {
	get := func(ctx context.Context, db *client.Client) error { return errorOf(db.Get(ctx, "a")) }
	add := func(ctx context.Context, db *client.Client) error { return errorOf(db.Add(ctx, "a", 1)) }
	tryLock := func(ctx context.Context, db *client.Client) error { return errorOf(db.TryLock(ctx, "a", time.Minute)) }
	lock := func(ctx context.Context, db *client.Client) error { return errorOf(db.Lock(ctx, "a", time.Minute)) }
	wait := func(ctx context.Context, db *client.Client) error { return errorOf(db.Wait(ctx, "a", 0)) }
	register := func(ctx context.Context, db *client.Client) error {
		return errorOf(db.Register(ctx, "a", "", time.Minute))
	}

	const contextTime = time.Minute
	for _, c := range []struct {
		name          string
		call          func(context.Context, *client.Client) error
		timeout, want time.Duration
		wantErr       error
	}{
		{"Get", get, time.Second, time.Second, client.ErrUnavailable},
		{"Get", get, 0, 15 * time.Second, client.ErrUnavailable},
		{"Get", get, time.Hour, contextTime, context.DeadlineExceeded},
		{"Add", add, time.Second, time.Second, client.ErrOutcomeUnknown},
		{"TryLock", tryLock, time.Second, time.Second, client.ErrUnavailable},
		{"TryLock", tryLock, 0, 5 * time.Second, client.ErrUnavailable},
		{"Lock", lock, time.Second, contextTime, context.DeadlineExceeded},
		{"Lock", lock, time.Second, contextTime, client.ErrUnavailable},
		{"Wait", wait, time.Second, contextTime, context.DeadlineExceeded},
		{"Register", register, time.Second, contextTime, context.DeadlineExceeded},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), contextTime)
			defer cancel()

			began := time.Now()
			err := c.call(ctx, connect(t, c.timeout, hangForever))

			if !errors.Is(err, c.wantErr) {
				t.Errorf("%s with timeout %v: error = %v, want %v", c.name, c.timeout, err, c.wantErr)
			}
			if took := time.Since(began); took != c.want {
				t.Errorf("%s with timeout %v returned after %v, want %v", c.name, c.timeout, took, c.want)
			}
		})
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestWatchLeavesAHungServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := connect(t, 0, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host == "a:1" && r.URL.Query().Has("wait") {
				return hangForever(r)
			}
			return respond(http.StatusOK, `{"items":[{"key":"k","etag":"1","value":"`+r.URL.Host+`"}],"since":"s"}`)
		})

		began := time.Now()
		for items, err := range db.Watch(t.Context(), "") {
			if err != nil {
				t.Fatalf("Watch: %v", err)
			}
			if items["k"].Value == "b:1" {
				break
			}
		}

		if took := time.Since(began).Round(time.Second); took != 6*time.Second {
			t.Errorf("watch failed over from the hung server after %v, want 6s", took)
		}
	})
}

// Services often pass in their own requests' contexts, which may be cancelled before an attempt
// times out. The client must still switch away from a hung server.
func TestCanceledCallsLeaveAHungServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := connect(t, 0, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host == "a:1" {
				return hangForever(r)
			}
			return respond(http.StatusOK, written)
		})

		for i, want := range []error{context.Canceled, nil} {
			ctx, cancel := context.WithCancel(t.Context())
			timer := time.AfterFunc(2*time.Second, cancel)
			if err := db.Delete(ctx, "a"); !errors.Is(err, want) {
				t.Errorf("call %d: Delete = %v, want %v", i+1, err, want)
			}
			timer.Stop()
			cancel()
		}
	})
}

// Each call is too short to fail over by itself, but their waits add up until the client switches
// servers.
func TestShortCallsLeaveAHungServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := connect(t, 50*time.Millisecond, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host == "a:1" {
				return hangForever(r)
			}
			return respond(http.StatusOK, written)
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
func TestLateCallersKeepTheServer(t *testing.T) {
	limits := []time.Duration{time.Microsecond, 50 * time.Millisecond, 300 * time.Millisecond, 550 * time.Millisecond}
	for _, limit := range limits {
		synctest.Test(t, func(t *testing.T) {
			const latency = 600 * time.Millisecond
			db := connect(t, 0, func(r *http.Request) (*http.Response, error) {
				if r.URL.Host == "b:1" {
					return hangForever(r)
				}
				return respondAfter(r, latency, written)
			})

			for range 10 {
				_ = together(func() error {
					ctx, cancel := context.WithTimeout(t.Context(), limit)
					defer cancel()
					return db.Delete(ctx, "a")
				})

				began := time.Now()
				if err := db.Delete(t.Context(), "a"); err != nil {
					t.Fatalf("Delete after calls with a %v timeout: %v", limit, err)
				}
				if took := time.Since(began); took != latency {
					t.Fatalf("Delete after calls with a %v timeout took %v, want %v", limit, took, latency)
				}
			}
		})
	}
}

// A wait that expires without seeing a change must not make the client switch addresses, since the
// next one may be dead.
func TestEndOfAWaitKeepsTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := connect(t, 0, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host != "a:1" {
				t.Errorf("client switched to %s, want it to stay on a:1", r.URL.Host)
			}
			if r.URL.Query().Has("wait") {
				return hangForever(r)
			}
			return respond(http.StatusOK, `{"items":[{"key":"a","etag":"1"}]}`)
		})

		for range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			if _, err := db.Wait(ctx, "a", 1); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Wait error = %v, want context.DeadlineExceeded", err)
			}
			cancel()
		}
	})
}

// The server takes 20 ms to reject each attempt. The deadline must never interrupt the last
// attempt, or the outcome would be unknown.
func TestRefusedWriteHasAKnownOutcome(t *testing.T) {
	for timeout := time.Second; timeout < 3*time.Second; timeout += 7 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			db := connect(t, timeout, func(r *http.Request) (*http.Response, error) {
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
				t.Fatalf("timeout %v: Delete = %v, want a known outcome", timeout, err)
			}
		})
	}
}

// lockServer is a fake server that stores a single key. Writes take writeLatency and are executed
// even if the client gives up.
type lockServer struct {
	writeTime time.Duration
	began     time.Time

	mu       sync.Mutex
	value    string // base64-encoded
	isDown   bool
	renewals []time.Duration // relative to start
}

var valueField = regexp.MustCompile(`"value_base64":"(.*?)"`)

func (s *lockServer) roundTrip(r *http.Request) (*http.Response, error) {
	text, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	isDown, value := s.isDown, s.value
	s.mu.Unlock()

	switch {
	case isDown:
		return respondAfter(r, time.Hour, "")
	case r.URL.Path == "/kv/get" && value == "":
		return respond(http.StatusOK, `{"items":[{}]}`)
	case r.URL.Path == "/kv/get":
		return respond(http.StatusOK, `{"items":[{"etag":"7","value_base64":"`+value+`"}]}`)
	}

	time.AfterFunc(s.writeTime-time.Nanosecond, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if put := valueField.FindSubmatch(text); put != nil {
			s.value = string(put[1])
		} else if r.Method == http.MethodPut {
			s.value = base64.StdEncoding.EncodeToString(text)
		} else if strings.Contains(string(text), "touch") {
			s.renewals = append(s.renewals, time.Since(s.began).Round(time.Second))
		} else {
			s.value = ""
		}
	})
	return respondAfter(r, s.writeTime, written)
}

// TryLock must read the key within 5 s, but that limit does not apply to Lock.
func TestSlowClusterGivesLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := connect(t, 0, func(r *http.Request) (*http.Response, error) {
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

func TestLockTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &lockServer{writeTime: time.Second, began: time.Now()}
		lock, err := connect(t, 0, s.roundTrip).Lock(t.Context(), "a", 100*time.Second)
		if err != nil {
			t.Fatal(err)
		}

		time.AfterFunc(70*time.Second, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.isDown = true
		})
		<-lock.Context.Done()

		if diff := cmp.Diff([]time.Duration{34 * time.Second, 67 * time.Second}, s.renewals); diff != "" {
			t.Errorf("renewal times (-want +got):\n%s", diff)
		}
		// The TTL is measured from when the last renewal was sent, at 66 s, rather than from its
		// response.
		if got, want := time.Since(s.began), 146*time.Second; got != want {
			t.Errorf("lock was lost after %v, want %v", got, want)
		}
		if got, want := lock.Expiry().Sub(s.began), 166*time.Second; got != want {
			t.Errorf("lock expires after %v, want %v", got, want)
		}
		if err := lock.Release(); !errors.Is(err, client.ErrLockLost) {
			t.Errorf("Release = %v, want ErrLockLost", err)
		}
	})
}

// If a lock was renewed in time, Release must not report it as lost just because the cluster is
// down.
func TestReleaseInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &lockServer{writeTime: time.Millisecond}
		lock, err := connect(t, 0, s.roundTrip).Lock(t.Context(), "a", 2*time.Second)
		if err != nil {
			t.Fatal(err)
		}

		s.isDown = true
		err = lock.Release()

		if !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("Release = %v, want ErrUnavailable", err)
		}
		if errors.Is(err, client.ErrLockLost) {
			t.Errorf("Release = %v, want an error that does not match ErrLockLost", err)
		}
	})
}

func TestCanceledPutLeavesNoKey(t *testing.T) {
	for name, call := range map[string]func(context.Context, *client.Client){
		"Lock":     func(ctx context.Context, db *client.Client) { _, _ = db.Lock(ctx, "a", time.Hour) },
		"Register": func(ctx context.Context, db *client.Client) { _, _ = db.Register(ctx, "a", "up", time.Hour) },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &lockServer{writeTime: time.Second}
			ctx, cancel := context.WithTimeout(t.Context(), s.writeTime/2)
			defer cancel()

			call(ctx, connect(t, 0, s.roundTrip))
			<-time.After(time.Minute)

			s.mu.Lock()
			defer s.mu.Unlock()
			if s.value != "" {
				t.Errorf("%s left its key behind after being cancelled", name)
			}
		})
	}
}
