package node_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

const droppedWrite = "dropped a write"

func TestWritesToFinishedTxAreLogged(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	n, _ := startNode(t, node.Config{Log: zap.New(core)}, nil)

	for name, write := range map[string]func(*node.Tx){
		"Put":          func(tx *node.Tx) { tx.Put("k", "1") },
		"PutWithTTL":   func(tx *node.Tx) { tx.PutWithTTL("k", "1", time.Hour) },
		"Touch":        func(tx *node.Tx) { tx.Touch("k", time.Hour) },
		"Add":          func(tx *node.Tx) { tx.Add("k", 1) },
		"AddWithTTL":   func(tx *node.Tx) { tx.AddWithTTL("k", 1, time.Hour) },
		"Delete":       func(tx *node.Tx) { tx.Delete("k") },
		"DeletePrefix": func(tx *node.Tx) { tx.DeletePrefix("k") },
		"OnCommit":     func(tx *node.Tx) { tx.OnCommit(func() {}) },
	} {
		err := n.Update(t.Context(), func(tx *node.Tx) error {
			write(tx) // in time, so not logged
			tx.OnCommit(func() { write(tx) })
			return nil
		})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		entries := logs.FilterMessageSnippet(droppedWrite).All()
		logs.TakeAll()
		if len(entries) != 1 {
			t.Fatalf("%s: %d dropped writes were logged, want 1", name, len(entries))
		}
		if at := fmt.Sprint(entries[0].ContextMap()["at"]); !strings.Contains(at, "latewrite_test.go:") {
			t.Errorf("%s: the log blames %q, want a line of this file", name, at)
		}
	}
}

func TestWriteToTxKeptFromViewIsLogged(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	n, _ := startNode(t, node.Config{Log: zap.New(core)}, nil)

	var kept *node.Tx
	if err := n.View(t.Context(), func(tx *node.Tx) error { kept = tx; return nil }); err != nil {
		t.Fatal(err)
	}
	kept.Put("k", "1")

	if got := logs.FilterMessageSnippet(droppedWrite).Len(); got != 1 {
		t.Errorf("%d dropped writes were logged, want 1", got)
	}
}

func TestMiddlewareThatWritesToEndedTxFailsItsRequest(t *testing.T) {
	t.Parallel()
	var kept atomic.Pointer[node.Tx]
	useKept := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if tx := kept.Load(); tx != nil {
				tx.Put("lost", "1")
			}
			next.ServeHTTP(w, r)
		})
	}
	c := nodetest.Start(t, func(n *node.Node) {
		n.HandleTx("POST /keep", func(tx *node.Tx, _ http.ResponseWriter, _ *http.Request) { kept.Store(tx) }, useKept)
	})

	wantStatus(t, "the first request", send(t, "POST", c.URL+"/keep"), http.StatusOK)
	wantStatus(t, "the second request", send(t, "POST", c.URL+"/keep"), http.StatusInternalServerError)
}

// recordingT is a testing.TB that keeps its log.
type recordingT struct {
	testing.TB
	log *harness.Buffer
}

func (t recordingT) Logf(format string, args ...any) { fmt.Fprintf(t.log, format, args...) }

func TestNodetestShowsDroppedWritesUntilTestEnds(t *testing.T) {
	t.Parallel()
	var log harness.Buffer
	kept := make(chan *node.Tx, 100)

	t.Run("the service's test", func(t *testing.T) {
		c := nodetest.Start(recordingT{t, &log}, func(n *node.Node) {
			n.HandleTx("POST /keep", func(tx *node.Tx, _ http.ResponseWriter, _ *http.Request) { kept <- tx })
		})
		wantStatus(t, "POST /keep", send(t, "POST", c.URL+"/keep"), http.StatusOK)

		(<-kept).Put("k", "during the test")
		if got := strings.Count(log.String(), droppedWrite); got != 1 {
			t.Errorf("the test's log has %d dropped writes, want 1", got)
		}
	})

	harness.Receive(t, "the handler's second run", kept).Put("k", "after the test")
	if got := strings.Count(log.String(), droppedWrite); got != 1 {
		t.Errorf("after the test ended, its log has %d dropped writes, want 1, because t.Log would panic", got)
	}
}

// A router's recovery middleware hides a panic once the response has started, so a handler that
// writes after that point could commit only some of its writes.
func TestWriteAfterResponseHasStartedCommitsNothing(t *testing.T) {
	t.Parallel()
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /{start}", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
			start := r.PathValue("start")
			tx.Put(start+"/early", "written")
			switch start {
			case "body":
				fmt.Fprint(w, "moved")
			case "status":
				w.WriteHeader(http.StatusCreated)
			case "rejection":
				w.WriteHeader(http.StatusConflict)
			case "hints":
				w.WriteHeader(http.StatusEarlyHints)
			}
			tx.Put(start+"/late", "written")
			fmt.Fprint(w, "done")
			tx.OnCommit(func() {})
		})
	})

	for start, want := range map[string]int{"body": 500, "status": 500, "rejection": 409, "hints": 200, "none": 200} {
		resp := send(t, "POST", url+"/"+start)
		wantStatus(t, start, resp, want)
		if want == 500 {
			wantBodyContains(t, start, resp, "write first")
		}
		for _, key := range []string{start + "/early", start + "/late"} {
			if got := get(t, n, key) != ""; got != (want == 200) {
				t.Errorf("%s exists = %v after status %d", key, got, want)
			}
		}
	}
}

func finishedTx(t *testing.T, n *node.Node) (kept *node.Tx) {
	t.Helper()
	if err := n.Update(t.Context(), func(tx *node.Tx) error { kept = tx; return nil }); err != nil {
		t.Fatal(err)
	}
	return kept
}

func TestWriteToFinishedTxFailsItsRequest(t *testing.T) {
	t.Parallel()
	var kept atomic.Pointer[node.Tx]
	write := func() { kept.Load().Put("k", "lost") }
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /recovering", func(tx *node.Tx, _ http.ResponseWriter, _ *http.Request) {
			defer func() { _ = recover() }()
			tx.Put("k", "half")
			write()
		})
		n.HandleTx("POST /goroutine", func(tx *node.Tx, _ http.ResponseWriter, _ *http.Request) {
			tx.Put("k", "half")
			var wg sync.WaitGroup
			wg.Go(write)
			wg.Wait()
		})
		n.Handle("POST /ordinary", http.HandlerFunc(func(http.ResponseWriter, *http.Request) { write() }))
	})
	kept.Store(finishedTx(t, n))

	for _, path := range []string{"/recovering", "/goroutine", "/ordinary"} {
		wantStatus(t, path, send(t, "POST", url+path), 500)
	}

	err := n.Update(t.Context(), func(tx *node.Tx) error { tx.Put("k", "half"); write(); return nil })
	if !errors.Is(err, node.ErrInvalid) {
		t.Errorf("Update returned %v, want %q", err, node.ErrInvalid)
	}
	if got := get(t, n, "k"); got != "" {
		t.Errorf("value = %q, want none", got)
	}
}

func TestWriteToFinishedTxDoesNotFailOtherRequests(t *testing.T) {
	t.Parallel()
	running, written := make(chan struct{}), make(chan struct{})
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /", func(*node.Tx, http.ResponseWriter, *http.Request) {
			close(running)
			<-written
		})
	})

	kept := finishedTx(t, n)
	go func() {
		<-running
		kept.Put("k", "lost")
		close(written)
	}()
	wantStatus(t, "POST", send(t, "POST", url), 200)

	if err := n.Update(t.Context(), put("k", "written")); err != nil {
		t.Errorf("Update: %v", err)
	}
}
