package node_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// middlewareFunc adapts f to the standard middleware signature.
func middlewareFunc(f func(w http.ResponseWriter, r *http.Request, next http.Handler)) func(http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { f(w, r, next) })
	}
}

// countPath increments the key named after the request path. It responds with the user's name
// followed by the new value.
func countPath(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
	tx.Add(r.URL.Path, 1)
	value, _ := tx.Get(r.URL.Path)
	fmt.Fprint(w, node.User(r), value)
}

// statusWriter records the response status, like typical logging middleware.
type statusWriter struct {
	http.ResponseWriter
	status int
}

func (w *statusWriter) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

// Middleware runs in order and once per request, even when a stored response is replayed. Only the
// handler's part of the response is stored.
func TestMiddlewareRunsOutsideTheTransaction(t *testing.T) {
	t.Parallel()
	var calls atomic.Int64
	n, url := startNode(t, node.Config{RepeatUpdates: true}, func(n *node.Node) {
		outer := middlewareFunc(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			w.Header().Set("Content-Type", "application/json")
			w.Header().Set("Cache-Control", "from the middleware")
			w.Header().Set("Set-Cookie", "a=middleware")
			w.Header().Set("X-Call", fmt.Sprint(calls.Add(1), r.Pattern, r.PathValue("id")))
			if err := http.NewResponseController(w).Flush(); !errors.Is(err, http.ErrNotSupported) {
				t.Errorf("Flush in middleware = %v, want ErrNotSupported", err)
			}
			if _, _, err := http.NewResponseController(w).Hijack(); !errors.Is(err, http.ErrNotSupported) {
				t.Errorf("Hijack in middleware = %v, want ErrNotSupported", err)
			}
			r.Header.Add("X-Order", "outer")
			next.ServeHTTP(w, r)
		})

		inner := middlewareFunc(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if err := n.Update(r.Context(), func(tx *node.Tx) error { tx.Add("requests", 1); return nil }); err != nil {
				t.Error(err)
			}
			r.Header.Add("X-Order", "inner")
			r.Body = io.NopCloser(strings.NewReader(fmt.Sprint("body ", calls.Load())))
			next.ServeHTTP(w, r)
		})

		n.HandleTx("POST /a/{id}", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			tx.Add("executions", 1)
			w.Header().Set("Cache-Control", "from the handler")
			w.Header().Set("Set-Cookie", "b=handler")
			fmt.Fprint(w, r.Header["X-Order"], " ", r.PathValue("id"), " ", string(body))
		}, outer, inner)
	})

	for i := range 2 {
		resp := send(t, "POST", url+"/a/x", "Idempotency-Key: k")
		what := fmt.Sprint("response ", i+1)
		wantBody(t, what, resp, "[outer inner] x body 1")
		wantHeader(t, what, resp, "X-Call", fmt.Sprint(i+1, "POST /a/{id}x"))
		wantHeader(t, what, resp, "Content-Type", "application/json")
		wantHeader(t, what, resp, "Idempotency-Replayed", []string{"", "true"}[i])
		if diff := cmp.Diff([]string{"from the handler"}, resp.Header["Cache-Control"]); diff != "" {
			t.Errorf("%s: Cache-Control mismatch (-want +got):\n%s", what, diff)
		}
		if diff := cmp.Diff([]string{"a=middleware", "b=handler"}, resp.Header["Set-Cookie"]); diff != "" {
			t.Errorf("%s: Set-Cookie mismatch (-want +got):\n%s", what, diff)
		}
	}

	// A request that matches no route does not reach the middleware.
	wantStatus(t, "OPTIONS", send(t, "OPTIONS", url+"/a/x"), 405)
	if got := calls.Load(); got != 2 {
		t.Errorf("outer middleware ran %d times, want 2", got)
	}
	if got := get(t, n, "requests"); got != "2" {
		t.Errorf("a request and its retry caused %q commits by the inner middleware, want 2", got)
	}
	if got := get(t, n, "executions"); got != "1" {
		t.Errorf("a request and its retry caused %q commits by the handler, want 1", got)
	}
}

// Whatever the middleware does, the reported outcome must match what was committed. Each case
// registers a route and calls it through the balancer.
func TestMiddlewareCannotMisreportOutcomeOfWrite(t *testing.T) {
	t.Parallel()
	type middleware = func(w http.ResponseWriter, r *http.Request, next http.Handler)
	release := make(chan struct{})
	defer close(release)
	hang := func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
		countPath(tx, w, r)
		<-release
	}
	var seenStatus atomic.Int64

	cases := map[string]struct {
		middleware           middleware
		handler              func(*node.Tx, http.ResponseWriter, *http.Request) // defaults to countPath
		status               int
		body, outcome, count string
	}{
		"success-without-next": {
			middleware: func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { io.WriteString(w, "cached") },
			status:     200, body: "cached",
		},
		"error-without-next": {
			middleware: func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
				http.Error(w, "slow down", http.StatusTooManyRequests)
			},
			status: 429, body: "slow down",
		},
		"rejected-by-node": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				status := &statusWriter{ResponseWriter: w}
				next.ServeHTTP(status, r)
				seenStatus.Store(int64(status.status))
				io.WriteString(w, "not JSON")
			},
			handler: func(tx *node.Tx, _ http.ResponseWriter, _ *http.Request) {
				tx.Put("text", "x")
				tx.Add("text", 1)
			},
			status: 409, body: `"not_a_number"`, outcome: "not-applied",
		},
		"timeout-handler": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				http.TimeoutHandler(next, 20*time.Millisecond, "too slow").ServeHTTP(w, r)
			},
			handler: hang, status: 503,
		},
		"deadline": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				ctx, cancel := context.WithTimeout(r.Context(), 20*time.Millisecond)
				defer cancel()
				next.ServeHTTP(w, r.WithContext(ctx))
				io.WriteString(w, "from the middleware")
			},
			handler: hang, status: 503, body: "from the middleware",
		},
		"panic-before": {
			middleware: func(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) },
			status:     500, body: `"handler_failed"`, outcome: "not-applied",
		},
		"panic-after": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(w, r)
				panic(http.ErrAbortHandler)
			},
			status: 500, body: `"handler_failed"`, outcome: "unknown", count: "1",
		},
		"next-twice": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(w, r)
				next.ServeHTTP(w, r)
			},
			status: 500, body: `"handler_failed"`, outcome: "unknown", count: "1",
		},
		"unrelated-context": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(w, r.WithContext(context.Background()))
			},
			status: 500, body: `"handler_failed"`, outcome: "not-applied",
		},
		"error-after-commit": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				w.WriteHeader(418)
				next.ServeHTTP(w, r)
			},
			status: 418, count: "1",
		},
		"limited-body": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				http.MaxBytesHandler(next, 2).ServeHTTP(w, r)
			},
			status: 413, body: "2 bytes",
		},
		"inflated-body": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				var compressed bytes.Buffer
				gz := gzip.NewWriter(&compressed)
				gz.Write(make([]byte, 2<<20))
				gz.Close()
				r.Body, _ = gzip.NewReader(&compressed)
				next.ServeHTTP(w, r)
			},
			status: 413,
		},
	}

	c := nodetest.Start(t, func(n *node.Node) {
		for name, tt := range cases {
			if tt.handler == nil {
				tt.handler = countPath
			}
			n.HandleTx("POST /"+name, tt.handler, middlewareFunc(tt.middleware))
		}
	})

	for name, want := range cases {
		t.Run(name, func(t *testing.T) {
			resp, err := harness.Do(http.DefaultClient, "POST", c.URL+"/"+name, "body")
			if err != nil {
				t.Fatalf("POST: %v", err)
			}

			wantStatus(t, "POST", resp, want.status)
			wantBodyContains(t, "POST", resp, want.body)
			wantHeader(t, "POST", resp, "Dengine-Outcome", want.outcome)
			if strings.Contains(resp.Body, "not JSON") {
				t.Errorf("body = %q, want the node's error without the middleware's output", resp.Body)
			}
			if got := get(t, c.Nodes[0], "/"+name); got != want.count {
				t.Errorf("stored counter after the request = %q, want %q", got, want.count)
			}
			if got := seenStatus.Load(); name == "rejected-by-node" && got != 409 {
				t.Errorf("middleware saw status %d, want 409", got)
			}
		})
	}
}

func TestMiddlewareResponseIsNotReplayedOnRetry(t *testing.T) {
	t.Parallel()
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /a", countPath, middlewareFunc(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Header.Get("X-Pass") != "" {
				next.ServeHTTP(w, r)
			}
		}))
	})

	first := send(t, "POST", url+"/a", "Idempotency-Key: k")
	second := send(t, "POST", url+"/a", "Idempotency-Key: k", "X-Pass: yes")
	wantBody(t, "request answered by the middleware", first, "")
	wantBody(t, "retry passed to the handler", second, "1")
}

// Once middleware has returned, it can no longer start a transaction. If it returns without waiting
// for a commit, the client is told that the outcome is unknown.
func TestWriteOutcomeIsUnknownIfMiddlewareReturnsEarly(t *testing.T) {
	t.Parallel()
	responded := make(chan struct{})
	committed := make(chan struct{})
	var background sync.WaitGroup
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /late", countPath, middlewareFunc(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			background.Go(func() {
				<-responded
				next.ServeHTTP(blockedWriter{responded}, r.WithContext(context.WithoutCancel(r.Context())))
			})
		}))
		n.HandleTx("POST /early", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
			countPath(tx, w, r)
			tx.OnCommit(func() { close(committed) })
		}, middlewareFunc(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			background.Go(func() { next.ServeHTTP(blockedWriter{responded}, r) })
			<-committed
			http.Error(w, "too slow", http.StatusServiceUnavailable)
		}))
	})

	send(t, "POST", url+"/late")
	resp := send(t, "POST", url+"/early")
	close(responded)
	background.Wait()

	wantStatus(t, "POST /early", resp, 504)
	wantHeader(t, "POST /early", resp, "Dengine-Outcome", "unknown")
	if got := get(t, n, "/late"); got != "" {
		t.Errorf("the handler wrote %q to the store after the response was sent, want no write", got)
	}
}

// blockedWriter is a ResponseWriter that discards its output. WriteHeader blocks until the channel
// is closed.
type blockedWriter struct{ until <-chan struct{} }

func (blockedWriter) Header() http.Header         { return make(http.Header) }
func (w blockedWriter) WriteHeader(int)           { <-w.until }
func (blockedWriter) Write(p []byte) (int, error) { return len(p), nil }

// Reads in middleware fail while the node is shutting down. The middleware's error must not reach
// the client, because another node could still serve the request.
func TestShutdownErrorOverridesMiddlewareResponse(t *testing.T) {
	t.Parallel()
	entered := make(chan struct{})
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/a", countPath, middlewareFunc(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			entered <- struct{}{}
			err := n.View(r.Context(), func(*node.Tx) error { return node.ErrNotYet })
			http.Error(w, err.Error(), http.StatusUnauthorized)
		}))
	})

	var clients sync.WaitGroup
	for _, method := range []string{"POST", "GET"} {
		clients.Go(func() {
			resp := send(t, method, url+"/a")
			wantStatus(t, method, resp, 503)
			wantCode(t, method, resp, "shutting_down")
			wantHeader(t, method, resp, "Dengine-Outcome", "not-applied")
		})
		<-entered
	}

	if err := n.Close(); err != nil {
		t.Error(err)
	}
	clients.Wait()
}

func TestIdempotencyKeysAreScopedToUser(t *testing.T) {
	t.Parallel()
	line, secret, err := access.New("partner", "route:/")
	file := filepath.Join(t.TempDir(), "tokens")
	if err = errors.Join(err, os.WriteFile(file, []byte(line+"\n- - route:/\n"), 0o600)); err != nil {
		t.Fatal(err)
	}

	n, url := startNode(t, node.Config{Tokens: file}, func(n *node.Node) {
		n.HandleTx("POST /a", countPath, middlewareFunc(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			name := r.Header.Get("X-User")
			if get(t, n, "banned/"+name) != "" {
				http.Error(w, "banned", http.StatusForbidden)
				return
			}
			next.ServeHTTP(w, node.WithUser(r, name))
		}))
	})

	check := func(want string, headers ...string) {
		t.Helper()
		resp := send(t, "POST", url+"/a", append(headers, "Idempotency-Key: k")...)
		wantBodyContains(t, fmt.Sprintf("POST with headers %q", headers), resp, want)
	}

	check("ada1", "X-User: ada")
	check("bob2", "X-User: bob")
	check("ada1", "X-User: ada", "Cookie: renewed", "Authorization: Basic renewed")
	check("ada3", "X-User: ada", "Authorization: Bearer "+secret)
	check("4") // an empty name is the same as not calling WithUser
	check("idempotency_key_reused", "Cookie: other")
	check("idempotency_key_reused", "Authorization: Basic other")

	if err := n.Update(t.Context(), put("banned/ada", "yes")); err != nil {
		t.Fatal(err)
	}
	check("banned", "X-User: ada")
}
