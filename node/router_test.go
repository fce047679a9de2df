package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestRouterSharesTransactionOfItsRoute(t *testing.T) {
	t.Parallel()
	router := http.NewServeMux()
	router.HandleFunc("POST /put/{key}", func(_ http.ResponseWriter, r *http.Request) {
		node.RequestTx(r).Put(r.PathValue("key"), "written")
	})
	router.HandleFunc("POST /reject/{key}", func(w http.ResponseWriter, r *http.Request) {
		node.RequestTx(r).Put(r.PathValue("key"), "written")
		w.WriteHeader(http.StatusConflict)
	})
	n, url := startNode(t, node.Config{RepeatUpdates: true}, func(n *node.Node) {
		n.HandleTx("/", func(_ *node.Tx, w http.ResponseWriter, r *http.Request) { router.ServeHTTP(w, r) })
	})

	wantStatus(t, "POST /put/a", send(t, "POST", url+"/put/a"), 200)
	if got := get(t, n, "a"); got != "written" {
		t.Errorf("value after a successful request = %q, want %q", got, "written")
	}

	wantStatus(t, "POST /reject/b", send(t, "POST", url+"/reject/b"), 409)
	if got := get(t, n, "b"); got != "" {
		t.Errorf("value after a rejected request = %q, want none", got)
	}
}

func TestRequestTxPanicsOutsideTransaction(t *testing.T) {
	t.Parallel()
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.Handle("/", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer func() { fmt.Fprint(w, recover()) }()
			node.RequestTx(r)
		}))
	})

	wantBodyContains(t, "ordinary route", send(t, "GET", url), "outside a HandleTx handler")
}

// A handler's context rules out Update only until the handler returns.
func TestUpdateIsRejectedInsideHandler(t *testing.T) {
	t.Parallel()
	inside, afterCommit := make(chan error, 1), make(chan error, 1)
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/", func(tx *node.Tx, _ http.ResponseWriter, r *http.Request) {
			inside <- n.Update(context.WithoutCancel(r.Context()), put("inside", "written"))
			tx.OnCommit(func() { afterCommit <- n.Update(r.Context(), put("after", "written")) })
		})
	})

	wantStatus(t, "POST", send(t, "POST", url), 200)

	err := harness.Receive(t, "the handler", inside)
	for _, want := range []error{node.ErrInvalid, node.ErrNotApplied} {
		if !errors.Is(err, want) {
			t.Errorf("Update inside the handler returned %v, want %q", err, want)
		}
	}
	if got := get(t, n, "inside"); got != "" {
		t.Errorf("value after the rejected Update = %q, want none", got)
	}
	if err := harness.Receive(t, "the OnCommit callback", afterCommit); err != nil {
		t.Errorf("Update in an OnCommit callback: %v", err)
	}
}

func TestSeparateReadIsRejectedOnlyInsideWriteHandler(t *testing.T) {
	t.Parallel()
	errRan := errors.New("the function ran") // also ends a Watch
	for name, method := range map[string]func(*node.Node, context.Context, func(*node.Tx) error) error{
		"View":  (*node.Node).View,
		"Watch": (*node.Node).Watch,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			core, logs := observer.New(zap.WarnLevel)
			results := make(chan error, 3)
			_, url := startNode(t, node.Config{Log: zap.New(core)}, func(n *node.Node) {
				read := func(r *http.Request) {
					results <- method(n, r.Context(), func(*node.Tx) error { return errRan })
				}
				n.HandleTx("GET /", func(_ *node.Tx, _ http.ResponseWriter, r *http.Request) { read(r) })
				n.HandleTx("POST /", func(tx *node.Tx, _ http.ResponseWriter, r *http.Request) {
					read(r)
					tx.OnCommit(func() { read(r) })
				}, func(next http.Handler) http.Handler {
					return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						read(r)
						r.Method = http.MethodGet // the transaction is still a write
						next.ServeHTTP(w, r)
					})
				})
			})
			wantResult := func(where string, want error) {
				t.Helper()
				if err := harness.Receive(t, where, results); !errors.Is(err, want) {
					t.Errorf("in %s: error = %v, want %q", where, err, want)
				}
			}

			wantStatus(t, "GET", send(t, "GET", url), 200)
			wantResult("a GET handler", errRan)

			wantStatus(t, "POST", send(t, "POST", url), 200)
			wantResult("middleware", errRan)
			wantResult("a POST handler", node.ErrInvalid)
			wantResult("an OnCommit callback", errRan)

			if got := logs.FilterMessageSnippet("refused a read").Len(); got != 1 {
				t.Errorf("logged %d refusals, want 1", got)
			}
		})
	}
}

func TestWithUserWarnsOnlyInsideHandler(t *testing.T) {
	t.Parallel()
	authenticate := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { next.ServeHTTP(w, node.WithUser(r, "ada")) })
	}
	core, logs := observer.New(zap.WarnLevel)
	_, url := startNode(t, node.Config{Log: zap.New(core)}, func(n *node.Node) {
		n.HandleTx("/outside", func(*node.Tx, http.ResponseWriter, *http.Request) {}, authenticate)
		n.HandleTx("/inside", func(_ *node.Tx, _ http.ResponseWriter, r *http.Request) { node.WithUser(r, "ada") })
	})

	for path, want := range map[string]int{"/outside": 0, "/inside": 1} {
		logs.TakeAll()
		wantStatus(t, path, send(t, "POST", url+path), 200)
		if got := logs.FilterMessageSnippet("WithUser has no effect").Len(); got != want {
			t.Errorf("%s: logged %d warnings, want %d", path, got, want)
		}
	}
}

// callAtDepth calls f below the given number of extra stack frames.
func callAtDepth(depth int, f func()) {
	if depth == 0 {
		f()
		return
	}
	callAtDepth(depth-1, f)
}

// Compression middleware starts the response in a deferred call. A router's recovery middleware then
// swallows the panic without setting a status.
func TestResponseStartedDuringPanicCommitsNothing(t *testing.T) {
	t.Parallel()
	responders := map[string]func(http.ResponseWriter){
		"status": func(w http.ResponseWriter) { w.WriteHeader(http.StatusOK) },
		"body":   func(w http.ResponseWriter) { fmt.Fprint(w, "trailer") },
		"deep":   func(w http.ResponseWriter) { callAtDepth(100, func() { fmt.Fprint(w, "trailer") }) },
	}
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/{name}", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
			defer func() { _ = recover() }()
			defer responders[r.PathValue("name")](w)

			tx.Put(r.PathValue("name"), "written")
			if r.URL.Query().Has("panic") {
				panic("no such account")
			}
		})
	})

	for name := range responders {
		wantStatus(t, name+" during a panic", send(t, "POST", url+"/"+name+"?panic"), 500)
		if got := get(t, n, name); got != "" {
			t.Errorf("%s: value after a panic = %q, want none", name, got)
		}
		wantStatus(t, name+" without a panic", send(t, "POST", url+"/"+name), 200)
	}
}

// Timeout middleware responds and returns while the real handler is still running.
func TestAbandonedHandlerCommitsNothing(t *testing.T) {
	t.Parallel()
	var handlers sync.WaitGroup
	defer handlers.Wait()
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/{status}", func(_ *node.Tx, w http.ResponseWriter, r *http.Request) {
			status, _ := strconv.Atoi(r.PathValue("status"))
			w.WriteHeader(status)

			halfway := make(chan struct{})
			handlers.Go(func() {
				for i := range 2000 {
					if i == 1000 {
						close(halfway)
					}
					node.RequestTx(r).Get(fmt.Sprint("row", i))
					node.RequestTx(r).Put("late", "written")
					fmt.Fprint(w, ".")
				}

				select {
				case <-r.Context().Done():
				case <-time.After(harness.WaitTimeout):
					t.Error("the request's context was not cancelled after its handler returned")
				}
				node.RequestTx(r).Put("late", "written")
			})
			<-halfway
		})
	})

	for _, status := range []int{408, 429, 499, 504} {
		path := fmt.Sprint("/", status)
		wantStatus(t, path, send(t, "POST", url+path, "Idempotency-Key: "+path), status)
		if got := get(t, n, "late"); got != "" {
			t.Fatalf("value after status %d = %q, want none", status, got)
		}
	}
}

func TestTimeoutResponseIsNotReplayed(t *testing.T) {
	t.Parallel()
	var runs atomic.Int64
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/", func(_ *node.Tx, w http.ResponseWriter, _ *http.Request) {
			if runs.Add(1) == 1 {
				w.WriteHeader(http.StatusRequestTimeout)
			}
		})
	})

	wantStatus(t, "first attempt", send(t, "POST", url, "Idempotency-Key: k"), 408)
	wantStatus(t, "retry", send(t, "POST", url, "Idempotency-Key: k"), 200)
}
