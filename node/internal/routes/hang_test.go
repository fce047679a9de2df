package routes_test

import (
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/routes"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/dengine/dengine/test/harness"
)

// A hangingNode serves routes that increment the key "n". A request blocks at the stage given in
// its X-Hang header until release is called.
type hangingNode struct {
	*clustertest.Client
	release  func()
	returned atomic.Int64 // number of middleware calls that have returned
}

func startHangingNode(t *testing.T) *hangingNode {
	t.Helper()
	released := make(chan struct{})
	h := &hangingNode{release: sync.OnceFunc(func() { close(released) })}
	t.Cleanup(h.release)

	hangAt := func(stage string, r *http.Request) {
		if r.Header.Get("X-Hang") == stage {
			<-released
		}
	}
	handler := func(tx *txn.Tx, w http.ResponseWriter, r *http.Request) {
		tx.Change(kv.Change{Kind: kv.ChangeAdd, Key: []byte("n"), Delta: 1})
		hangAt("handler", r)
		tx.OnCommit(func() { hangAt("OnCommit", r) })
		value, _ := tx.Get("n")
		_, _ = io.WriteString(w, value)
	}
	middleware := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer h.returned.Add(1)
			hangAt("before", r)
			next.ServeHTTP(w, r)
			hangAt("after", r)
		})
	}

	cfg, ports := engine.DefaultConfig(), server.DefaultConfig()
	cfg.Name, cfg.DataDir, cfg.RaftListen = "n1", t.TempDir(), "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{Name: "n1", Raft: "n1.test:9081"}}
	ports.Listen, ports.HealthListen = "127.0.0.1:0", ""
	ports.Setup = func(s *server.Server) {
		s.Routes.SetTxTimeout(time.Second)
		s.Routes.HandleTx("POST /bare", handler, nil)
		s.Routes.HandleTx("POST /wrapped", handler, []func(http.Handler) http.Handler{middleware})
	}

	s, err := server.Open(cfg, ports, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	if err := s.Node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}

	h.Client = clustertest.NewClient(t, s)
	return h
}

// expect sends a POST request until the response matches want, which is either "status body" or
// "status outcome code". It has to retry because a busy machine can hit the short timeout at any
// stage.
func (h *hangingNode) expect(want, path string, headers ...string) {
	h.T.Helper()
	harness.Eventually(h.T, fmt.Sprint(want, " for ", path, headers), func() error {
		resp := h.Do("POST", path, "", headers...)
		got := fmt.Sprint(resp.Status, " ", resp.Body)
		if outcome := resp.Header.Get("Dengine-Outcome"); outcome != "" {
			got = fmt.Sprint(resp.Status, " ", outcome, " ", resp.Code())
		}
		if got != want {
			return fmt.Errorf("response = %q, want %q", got, want)
		}
		return nil
	})
}

// No matter where the application hangs, the client must get a response that correctly reports the
// outcome.
func TestWriteOutcomeIsReportedCorrectlyIfApplicationHangs(t *testing.T) {
	t.Parallel()
	h := startHangingNode(t)

	h.expect("503 not-applied timeout", "/wrapped", "X-Hang: before")
	h.expect("503 not-applied timeout", "/wrapped", "X-Hang: handler")
	h.expect("504 unknown outcome_unknown", "/wrapped", "X-Hang: after", "Idempotency-Key: a")
	h.expect("200 2", "/bare", "X-Hang: OnCommit", "Idempotency-Key: b")

	h.release() // a retry must have the same headers
	h.expect("200 1", "/wrapped", "X-Hang: after", "Idempotency-Key: a")
}

// A route rejects new requests while too many are stuck in its middleware. Middleware that resumes
// after its request has timed out must not write anything.
func TestRouteRejectsNewRequestsWhileTooManyAreStuck(t *testing.T) {
	t.Parallel()
	h := startHangingNode(t)

	var clients sync.WaitGroup
	for range routes.MaxStuck {
		clients.Go(func() { h.expect("503 not-applied timeout", "/wrapped", "X-Hang: before") })
	}
	clients.Wait()

	h.expect("500 not-applied handler_failed", "/wrapped", "X-Hang: before")
	h.expect("200 1", "/bare", "Idempotency-Key: a")

	h.release()
	harness.Until(t, "the middleware to return", func() bool { return h.returned.Load() == routes.MaxStuck })
	h.expect("200 2", "/wrapped", "Idempotency-Key: b")
}
