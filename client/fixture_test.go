package client_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// A fixture is the environment for running one scenario in one language. In commands, results and
// keys, @ expands to a prefix that is unique to the scenario.
type fixture struct {
	t         *testing.T
	url       string // the balancer's URL
	prefix    string
	newDriver driverFactory
	other     *client.Client // reads and writes independently of the client under test
}

// testClient is a client under test.
type testClient struct {
	fixture *fixture
	run     driver
}

func (f *fixture) key(name string) string { return strings.ReplaceAll(name, "@", f.prefix) }

// connect starts a client for the given addresses.
func (f *fixture) connect(urls ...string) testClient { return f.connectWith(client.Config{URLs: urls}) }

func (f *fixture) connectWith(cfg client.Config) testClient {
	cfg.Timeout = cmp.Or(cfg.Timeout, harness.WaitTimeout)
	return testClient{f, f.newDriver(f.t, cfg)}
}

// do runs a transaction using f.other.
func (f *fixture) do(ops ...client.Op) {
	f.t.Helper()
	if _, err := f.other.Do(f.t.Context(), ops...); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) put(key, value string) client.Op { return client.Put(f.key(key), value, 0) }

// get reads a key using f.other. The item's ETag is 0 if the key does not exist.
func (f *fixture) get(key string) client.Item {
	f.t.Helper()
	it, err := f.other.Get(f.t.Context(), f.key(key))
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		f.t.Fatal(err)
	}
	return it
}

func (f *fixture) waitForValue(key, value string) {
	f.t.Helper()
	harness.Until(f.t, fmt.Sprintf("%s to have the value %q", key, value), func() bool { return f.get(key).Value == value })
}

func (f *fixture) wantAbsent(key string) {
	f.t.Helper()
	if it := f.get(key); it.ETag != 0 {
		f.t.Errorf("key %s exists with value %q, want it to be absent", it.Key, it.Value)
	}
}

// want runs a command and checks its result.
func (c testClient) want(command, result string) {
	c.fixture.t.Helper()
	c.start(command)(result)
}

// wantSoon is like want but also checks that the command finishes within ten seconds.
func (c testClient) wantSoon(command, result string) {
	c.fixture.t.Helper()
	c.want("ping", "ok") // exclude Python's startup time
	start := time.Now()
	c.want(command, result)
	if took := time.Since(start); took >= 10*time.Second {
		c.fixture.t.Errorf("%s took %v, want less than 10s", command, took)
	}
}

// start runs a command in the background. The returned function waits for the result and checks it.
func (c testClient) start(command string) (want func(result string)) {
	replies := make(chan string, 1)
	go func() { replies <- c.run(c.fixture.key(command)) }()

	return func(result string) {
		t := c.fixture.t
		t.Helper()
		select {
		case got := <-replies:
			if want := c.fixture.key(result); got != want {
				t.Fatalf("command %q returned %.300q, want %.300q", command, got, want)
			}
		case <-time.After(harness.WaitTimeout):
			t.Fatalf("command %q did not return within %v, want %.300q", command, harness.WaitTimeout, result)
		}
	}
}

// An action tells a test proxy what to do with a request. Any value other than the constants below
// is an HTTP status to respond with.
type action int

const (
	forward          action = iota
	dropRequest             // close the connection without forwarding
	dropResponse            // forward, then close the connection
	hang                    // never respond
	holdResponse            // forward, but never respond
	truncateResponse        // forward, then close the connection partway through the response headers
	holdWrite               // reject the request once the client half-closes the connection
)

// isWrite reports whether r is a transaction, PUT or DELETE.
func isWrite(r *http.Request) bool {
	return r.URL.Path == "/kv/txn" || r.Method == http.MethodPut || r.Method == http.MethodDelete
}

// firstThen returns a proxy callback that applies first to the first request and rest to all
// others.
func firstThen(first, rest action) func(*http.Request, string) action {
	return func(*http.Request, string) action {
		current := first
		first = rest
		return current
	}
}

// proxyErrorMessage is the message in the responses that a test proxy generates itself.
const proxyErrorMessage = "the write was not applied"

// proxy starts a fault-injecting proxy in front of the cluster and returns its URL. It calls decide
// to choose an action for each request. The calls are serialised, and decide may modify the
// request.
func (f *fixture) proxy(decide func(r *http.Request, body string) action) string {
	target, _ := url.Parse(f.url)
	cluster := httputil.NewSingleHostReverseProxy(target)
	cluster.ErrorLog = log.New(io.Discard, "", 0)

	var mu sync.Mutex
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		mu.Lock()
		act := decide(r, string(body))
		mu.Unlock()

		switch act {
		case forward:
			cluster.ServeHTTP(w, r)
			return
		case dropResponse:
			cluster.ServeHTTP(httptest.NewRecorder(), r)
		case holdResponse:
			cluster.ServeHTTP(httptest.NewRecorder(), r)
			<-r.Context().Done()
		case truncateResponse:
			cluster.ServeHTTP(httptest.NewRecorder(), r)
			conn, _, _ := http.NewResponseController(w).Hijack()
			_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Ty")
			conn.Close()
			return
		case hang:
			<-r.Context().Done()
		case dropRequest:
		case holdWrite:
			<-r.Context().Done()
			act = http.StatusServiceUnavailable
			fallthrough
		default:
			w.Header().Set("Dengine-Outcome", "not-applied")
			w.WriteHeader(int(act))
			_, _ = io.WriteString(w, `{"message":"`+proxyErrorMessage+`"}`)
			return
		}

		panic(http.ErrAbortHandler)
	}))

	f.t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server.URL
}
