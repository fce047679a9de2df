package routes_test

import (
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/node/internal/txn"
)

// The handler must not run if the client disconnects while the request is blocked in middleware.
func TestHandlerIsSkippedIfClientDisconnects(t *testing.T) {
	t.Parallel()
	arrived, released := make(chan struct{}), make(chan struct{})
	wait := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			close(arrived)
			<-released
			next.ServeHTTP(w, r)
		})
	}

	cfg := engine.DefaultConfig()
	cfg.Name = "n1"
	cfg.DataDir = t.TempDir()
	cfg.RaftListen = "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{Name: "n1", Raft: "n1.test:9081"}}
	s, err := server.Open(cfg, server.Config{Listen: "127.0.0.1:0", Connections: 10, Setup: func(s *server.Server) {
		handler := func(*txn.Tx, http.ResponseWriter, *http.Request) {}
		s.Routes.HandleTx("POST /order", handler, []func(http.Handler) http.Handler{wait})
	}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.Node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}

	c := clustertest.Dial(t, s.Addr())
	_, _ = io.WriteString(c, "POST /order HTTP/1.1\r\nHost: x\r\n\r\n")
	<-arrived
	clustertest.AbandonWrite(t, c, func() { time.AfterFunc(150*time.Millisecond, func() { close(released) }) })
}
