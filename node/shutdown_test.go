package node_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

// shutdownLimit is the documented time that a shutdown waits for running requests.
const shutdownLimit = 5 * time.Second

// stall blocks a handler until the test ends. It gives up eventually, in case the test is stuck in a
// shutdown that is waiting for the handler.
func stall(t *testing.T) {
	select {
	case <-t.Context().Done():
	case <-time.After(harness.WaitTimeout):
	}
}

// Requests that are running on the leader when it starts to shut down can still read, write and send
// large responses. In the meantime, another node takes over.
func TestRunningRequestsFinishDuringRestart(t *testing.T) {
	t.Parallel()
	paths := []string{"/buffered", "/flushed"}
	body := strings.Repeat("x", 1<<20)
	entered, resume := make(chan *node.Node, len(paths)), make(chan struct{})
	c := nodetest.Start(t, func(n *node.Node) {
		n.HandleTx("/name", func(_ *node.Tx, w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, n.Name()) })
		n.Handle("/", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/flushed" {
				w.(http.Flusher).Flush()
			}
			entered <- n
			<-resume

			if err := n.Update(r.Context(), put(r.URL.Path, "written")); err != nil {
				t.Errorf("%s: Update: %v", r.URL.Path, err)
			}
			if err := n.View(r.Context(), func(*node.Tx) error { return nil }); err != nil {
				t.Errorf("%s: View: %v", r.URL.Path, err)
			}
			_, _ = io.WriteString(w, body)
		}))
	})

	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(resume)
	var leader *node.Node
	for _, path := range paths {
		wg.Go(func() {
			if resp := send(t, "POST", c.URL+path); resp.Body != body {
				t.Errorf("%s: got status %d and %d bytes, want %d bytes", path, resp.Status, len(resp.Body), len(body))
			}
		})
		leader = harness.Receive(t, "the handler for "+path, entered)
	}

	wg.Go(func() {
		if err := leader.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	harness.Until(t, "another node to take over", func() bool {
		resp := send(t, "POST", c.URL+"/name")
		wantStatus(t, "write during the shutdown", resp, 200)
		return resp.Body != leader.Name()
	})

	// Without the wait for requests, the node would stop within milliseconds of the transfer.
	select {
	case <-leader.Context().Done():
		t.Error("the node stopped while requests were running")
	case <-time.After(500 * time.Millisecond):
	}
}

func TestStuckHandlerDelaysShutdownOnlyByTheLimit(t *testing.T) {
	t.Parallel()
	entered := make(chan struct{}, 1)
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.Handle("/quick", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		n.Handle("/stuck", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			entered <- struct{}{}
			stall(t)
		}))
	})

	var wg sync.WaitGroup
	defer wg.Wait()
	for method, code := range map[string]string{"POST": "outcome_unknown", "GET": "shutting_down"} {
		wg.Go(func() { wantCode(t, "stuck "+method, send(t, method, url+"/stuck"), code) })
		harness.Receive(t, "the handler for "+method, entered)
	}

	wg.Go(func() {
		start := time.Now()
		_ = n.Close()
		if took := time.Since(start); took < shutdownLimit || took >= 2*shutdownLimit {
			t.Errorf("Close took %v, want a little over %v", took, shutdownLimit)
		}
	})

	// New requests are rejected, or a busy node would never run out of them.
	for _, method := range []string{"POST", "GET"} {
		var resp harness.Response
		harness.Until(t, "a request to be rejected", func() bool {
			resp = send(t, method, url+"/quick")
			return resp.Status != http.StatusOK
		})
		wantCode(t, method, resp, "shutting_down")
		wantHeader(t, method, resp, "Dengine-Outcome", "not-applied")
	}
}

// Neither finished requests nor hijacked connections delay a shutdown.
func TestShutdownWaitsOnlyForRunningRequests(t *testing.T) {
	t.Parallel()
	var hijacked atomic.Bool
	n, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("/tx", func(*node.Tx, http.ResponseWriter, *http.Request) {})
		n.Handle("/", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/panic":
				panic(http.ErrAbortHandler)
			case "/stream":
				w.(http.Flusher).Flush()
			case "/hijack":
				conn, _, err := w.(http.Hijacker).Hijack()
				hijacked.Store(err == nil)
				_, _ = io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n")
				stall(t)
			}
		}))
	})
	for _, path := range []string{"/tx", "/plain", "/panic", "/stream", "/hijack"} {
		send(t, "POST", url+path)
	}
	if !hijacked.Load() {
		t.Fatal("the connection was not hijacked")
	}

	start := time.Now()
	_ = n.Close()
	if took := time.Since(start); took >= shutdownLimit {
		t.Errorf("Close took %v, want less than %v", took, shutdownLimit)
	}
}

// A request may be in transit on any connection, however long it has been idle.
func TestShutdownKeepsIdleConnectionsOpenBriefly(t *testing.T) {
	t.Parallel()
	const grace = 100 * time.Millisecond
	n, url := startNode(t, node.Config{}, func(*node.Node) {})
	conn, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	readFor := func(timeout time.Duration) error {
		_ = conn.SetReadDeadline(time.Now().Add(timeout))
		_, err := conn.Read(make([]byte, 1))
		return err
	}
	if err := readFor(2 * grace); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("read before the shutdown: got %v, want a timeout", err)
	}

	start := time.Now()
	go n.Close() // startNode's cleanup waits for it
	if err := readFor(time.Minute); !errors.Is(err, io.EOF) {
		t.Fatalf("read during the shutdown: got %v, want EOF", err)
	}
	if took := time.Since(start); took < grace {
		t.Errorf("the connection was closed after %v, want at least %v", took, grace)
	}
}
