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
type stage struct {
	t         *testing.T
	url       string // the balancer's URL
	prefix    string
	newDriver newDriver
	other     *client.Client // reads and writes independently of the client under test
}

// testClient is a client under test.
type subject struct {
	stage *stage
	run   driver
}

func (s *stage) key(name string) string { return strings.ReplaceAll(name, "@", s.prefix) }

// connect starts a client for the given addresses.
func (s *stage) connect(urls ...string) subject { return s.connectWith(client.Config{URLs: urls}) }

func (s *stage) connectWith(cfg client.Config) subject {
	cfg.Timeout = cmp.Or(cfg.Timeout, harness.Patience)
	return subject{s, s.newDriver(s.t, cfg)}
}

// do runs a transaction using f.other.
func (s *stage) do(ops ...client.Op) {
	s.t.Helper()
	if _, err := s.other.Do(s.t.Context(), ops...); err != nil {
		s.t.Fatal(err)
	}
}

func (s *stage) put(key, value string) client.Op { return client.Put(s.key(key), value, 0) }

// get reads a key using f.other. The item's ETag is 0 if the key does not exist.
func (s *stage) get(key string) client.Item {
	s.t.Helper()
	it, err := s.other.Get(s.t.Context(), s.key(key))
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		s.t.Fatal(err)
	}
	return it
}

func (s *stage) awaitValue(key, value string) {
	s.t.Helper()
	harness.Until(s.t, fmt.Sprintf("%s to have the value %q", key, value), func() bool { return s.get(key).Value == value })
}

func (s *stage) wantAbsent(key string) {
	s.t.Helper()
	if it := s.get(key); it.ETag != 0 {
		s.t.Errorf("key %s exists with value %q, want it to be absent", it.Key, it.Value)
	}
}

// want runs a command and checks its result.
func (c subject) want(command, result string) {
	c.stage.t.Helper()
	c.begin(command)(result)
}

// wantSoon is like want but also checks that the command finishes within ten seconds.
func (c subject) wantSoon(command, result string) {
	c.stage.t.Helper()
	c.want("ping", "ok") // exclude Python's startup time
	began := time.Now()
	c.want(command, result)
	if took := time.Since(began); took >= 10*time.Second {
		c.stage.t.Errorf("%s took %v, want less than 10s", command, took)
	}
}

// start runs a command in the background. The returned function waits for the result and checks it.
func (c subject) begin(command string) (want func(result string)) {
	replies := make(chan string, 1)
	go func() { replies <- c.run(c.stage.key(command)) }()

	return func(result string) {
		t := c.stage.t
		t.Helper()
		select {
		case got := <-replies:
			if want := c.stage.key(result); got != want {
				t.Fatalf("command %q returned %.300q, want %.300q", command, got, want)
			}
		case <-time.After(harness.Patience):
			t.Fatalf("command %q did not return within %v, want %.300q", command, harness.Patience, result)
		}
	}
}

// An action tells a test proxy what to do with a request. Any value other than the constants below
// is an HTTP status to respond with.
type fate int

const (
	forward      fate = iota
	loseRequest       // close the connection without forwarding
	loseResponse      // forward, then close the connection
	hang              // never respond
	holdResponse      // forward, but never respond
	cutResponse       // forward, then close the connection partway through the response headers
	holdWrite         // reject the request once the client half-closes the connection
)

// isWrite reports whether r is a transaction, PUT or DELETE.
func isWrite(r *http.Request) bool {
	return r.URL.Path == "/kv/txn" || r.Method == http.MethodPut || r.Method == http.MethodDelete
}

// firstThen returns a proxy callback that applies first to the first request and rest to all
// others.
func firstThen(first, rest fate) func(*http.Request, string) fate {
	return func(*http.Request, string) fate {
		now := first
		first = rest
		return now
	}
}

// proxyErrorMessage is the message in the responses that a test proxy generates itself.
const proxyRefusal = "the write was not applied"

// proxy starts a fault-injecting proxy in front of the cluster and returns its URL. It calls decide
// to choose an action for each request. The calls are serialised, and decide may modify the
// request.
func (s *stage) proxy(decide func(r *http.Request, body string) fate) string {
	target, _ := url.Parse(s.url)
	cluster := httputil.NewSingleHostReverseProxy(target)
	cluster.ErrorLog = log.New(io.Discard, "", 0)

	var mu sync.Mutex
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		mu.Lock()
		decided := decide(r, string(body))
		mu.Unlock()

		switch decided {
		case forward:
			cluster.ServeHTTP(w, r)
			return
		case loseResponse:
			cluster.ServeHTTP(httptest.NewRecorder(), r)
		case holdResponse:
			cluster.ServeHTTP(httptest.NewRecorder(), r)
			<-r.Context().Done()
		case cutResponse:
			cluster.ServeHTTP(httptest.NewRecorder(), r)
			conn, _, _ := http.NewResponseController(w).Hijack()
			_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Ty")
			conn.Close()
			return
		case hang:
			<-r.Context().Done()
		case loseRequest:
		case holdWrite:
			<-r.Context().Done()
			decided = http.StatusServiceUnavailable
			fallthrough
		default:
			w.Header().Set("Dengine-Outcome", "not-applied")
			w.WriteHeader(int(decided))
			_, _ = io.WriteString(w, `{"message":"`+proxyRefusal+`"}`)
			return
		}

		panic(http.ErrAbortHandler)
	}))

	s.t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server.URL
}
