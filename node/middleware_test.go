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
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

// middlewareFunc adapts f to the standard middleware signature.
func around(f func(w http.ResponseWriter, r *http.Request, next http.Handler)) func(http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { f(w, r, next) })
	}
}

// countPath increments the key named after the request path. It responds with the user's name
// followed by the new value.
func count(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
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
	n, url := alone(t, node.Config{RepeatUpdates: true}, func(n *node.Node) {
		outer := around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			w.Header().Set("Content-Type", "application/json")
			w.Header().Set("Cache-Control", "from the middleware")
			w.Header().Set("Set-Cookie", "a=middleware")
			w.Header().Set("X-Call", fmt.Sprint(calls.Add(1), r.Pattern, r.PathValue("id")))
			if err := http.NewResponseController(w).Flush(); !errors.Is(err, http.ErrNotSupported) {
				t.Errorf("Flush = %v, want ErrNotSupported", err)
			}
			if _, _, err := http.NewResponseController(w).Hijack(); !errors.Is(err, http.ErrNotSupported) {
				t.Errorf("Hijack = %v, want ErrNotSupported", err)
			}
			r.Header.Add("X-Order", "outer")
			next.ServeHTTP(w, r)
		})

		inner := around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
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
		a := ask(t, "POST", url+"/a/x", "Idempotency-Key: k")
		got := []string{a.Body, a.Header.Get("X-Call"), a.Header.Get("Content-Type"),
			fmt.Sprint(a.Header["Cache-Control"]), fmt.Sprint(a.Header["Set-Cookie"]), a.Header.Get("Idempotency-Replayed")}
		want := []string{"[outer inner] x body 1", fmt.Sprint(i+1, "POST /a/{id}x"), "application/json",
			"[from the handler]", "[a=middleware b=handler]", []string{"", "true"}[i]}
		if !slices.Equal(got, want) {
			t.Errorf("response %d = %q, want %q", i+1, got, want)
		}
	}

	if a := ask(t, "OPTIONS", url+"/a/x"); a.Status != 405 || calls.Load() != 2 {
		t.Errorf("a request without a route got %d after %d calls of the middleware, want 405 after 2", a.Status, calls.Load())
	}
	if got := get(t, n, "requests") + " " + get(t, n, "executions"); got != "2 1" {
		t.Errorf("requests and executions = %s, want 2 1", got)
	}
}

// Whatever the middleware does, the reported outcome must match what was committed. Each case
// registers a route and calls it through the balancer.
func TestMiddlewareOutcomes(t *testing.T) {
	t.Parallel()
	type middleware = func(w http.ResponseWriter, r *http.Request, next http.Handler)
	release := make(chan struct{})
	defer close(release)
	hang := func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
		count(tx, w, r)
		<-release
	}
	var seen atomic.Int64

	cases := map[string]struct {
		middleware          middleware
		handler             func(*node.Tx, http.ResponseWriter, *http.Request) // defaults to countPath
		status              int
		body, outcome, adds string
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
				seen.Store(int64(status.status))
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
			status: 500, body: `"handler_failed"`, outcome: "unknown", adds: "1",
		},
		"next-twice": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(w, r)
				next.ServeHTTP(w, r)
			},
			status: 500, body: `"handler_failed"`, outcome: "unknown", adds: "1",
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
			status: 418, adds: "1",
		},
		"limited-body": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				http.MaxBytesHandler(next, 2).ServeHTTP(w, r)
			},
			status: 413, body: "2 bytes",
		},
		"inflated-body": {
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				var packed bytes.Buffer
				packer := gzip.NewWriter(&packed)
				packer.Write(make([]byte, 2<<20))
				packer.Close()
				r.Body, _ = gzip.NewReader(&packed)
				next.ServeHTTP(w, r)
			},
			status: 413,
		},
	}

	c := nodetest.Start(t, func(n *node.Node) {
		for name, one := range cases {
			if one.handler == nil {
				one.handler = count
			}
			n.HandleTx("POST /"+name, one.handler, around(one.middleware))
		}
	})

	for name, want := range cases {
		a, err := harness.Ask(http.DefaultClient, "POST", c.URL+"/"+name, "body")
		outcome := a.Header.Get("Dengine-Outcome")
		if err != nil || a.Status != want.status || !strings.Contains(a.Body, want.body) || outcome != want.outcome {
			t.Errorf("%s: got %d %q with outcome %q and error %v, want %d %q with outcome %q",
				name, a.Status, a.Body, outcome, err, want.status, want.body, want.outcome)
		}
		if strings.Contains(a.Body, "not JSON") {
			t.Errorf("%s: the middleware has changed the node's refusal: %q", name, a.Body)
		}
		if got := get(t, c.Nodes[0], "/"+name); got != want.adds {
			t.Errorf("%s: the key has %q, want %q", name, got, want.adds)
		}
	}

	if got := seen.Load(); got != 409 {
		t.Errorf("the middleware saw the status %d of the refusal, want 409", got)
	}
}

func TestNothingIsKeptWithoutNext(t *testing.T) {
	t.Parallel()
	_, url := alone(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /a", count, around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Header.Get("X-Pass") != "" {
				next.ServeHTTP(w, r)
			}
		}))
	})

	first := ask(t, "POST", url+"/a", "Idempotency-Key: k")
	second := ask(t, "POST", url+"/a", "Idempotency-Key: k", "X-Pass: yes")
	if first.Body != "" || second.Body != "1" {
		t.Errorf("bodies = %q and %q, want none and 1", first.Body, second.Body)
	}
}

// Once middleware has returned, it can no longer start a transaction. If it returns without waiting
// for a commit, the client is told that the outcome is unknown.
func TestMiddlewareThatDoesNotWait(t *testing.T) {
	t.Parallel()
	responded := make(chan struct{})
	committed := make(chan struct{})
	var background sync.WaitGroup
	n, url := alone(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /late", count, around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			background.Go(func() {
				<-responded
				next.ServeHTTP(blockedWriter{responded}, r.WithContext(context.WithoutCancel(r.Context())))
			})
		}))
		n.HandleTx("POST /early", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
			count(tx, w, r)
			tx.OnCommit(func() { close(committed) })
		}, around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			background.Go(func() { next.ServeHTTP(blockedWriter{responded}, r) })
			<-committed
			http.Error(w, "too slow", http.StatusServiceUnavailable)
		}))
	})

	ask(t, "POST", url+"/late")
	a := ask(t, "POST", url+"/early")
	close(responded)
	background.Wait()

	if outcome := a.Header.Get("Dengine-Outcome"); a.Status != 504 || outcome != "unknown" {
		t.Errorf("got %d with outcome %q after a commit, want 504 and unknown", a.Status, outcome)
	}
	if got := get(t, n, "/late"); got != "" {
		t.Errorf("transaction started after the response wrote %q, want no write", got)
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
func TestMiddlewareInAStoppingNode(t *testing.T) {
	t.Parallel()
	entered := make(chan struct{})
	n, url := alone(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/a", count, around(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			entered <- struct{}{}
			err := n.View(r.Context(), func(*node.Tx) error { return node.ErrNotYet })
			http.Error(w, err.Error(), http.StatusUnauthorized)
		}))
	})

	var clients sync.WaitGroup
	for _, method := range []string{"POST", "GET"} {
		clients.Go(func() {
			a := ask(t, method, url+"/a")
			if a.Status != 503 || a.Code() != "shutting_down" || a.Header.Get("Dengine-Outcome") != "not-applied" {
				t.Errorf("%s = %+v, want 503 shutting_down, not-applied", method, a)
			}
		})
		<-entered
	}

	if err := n.Close(); err != nil {
		t.Error(err)
	}
	clients.Wait()
}

func TestIdempotencyKeysBelongToTheUser(t *testing.T) {
	t.Parallel()
	line, secret, err := access.New("partner", "route:/")
	file := filepath.Join(t.TempDir(), "tokens")
	if err = errors.Join(err, os.WriteFile(file, []byte(line+"\n- - route:/\n"), 0o600)); err != nil {
		t.Fatal(err)
	}

	n, url := alone(t, node.Config{Tokens: file}, func(n *node.Node) {
		n.HandleTx("POST /a", count, around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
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
		if a := ask(t, "POST", url+"/a", append(headers, "Idempotency-Key: k")...); !strings.Contains(a.Body, want) {
			t.Errorf("%q: got %d %q, want %q", headers, a.Status, a.Body, want)
		}
	}

	check("ada1", "X-User: ada")
	check("bob2", "X-User: bob")
	check("ada1", "X-User: ada", "Cookie: renewed", "Authorization: Basic renewed")
	check("ada3", "X-User: ada", "Authorization: Bearer "+secret)
	check("4") // an empty name is the same as not calling WithUser
	check("idempotency_key_reused", "Cookie: other")
	check("5", "Authorization: Basic other")

	if err := n.Update(t.Context(), put("banned/ada", "yes")); err != nil {
		t.Fatal(err)
	}
	check("banned", "X-User: ada")
}
