package httpapi

import (
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/dengine/dengine/test/harness"
)

// leave closes the sending half of a connection, and checks that its write is dropped. then is called
// in between.
func leave(t *testing.T, c net.Conn, then func()) {
	t.Helper()
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	then()
	got, _ := io.ReadAll(c)
	for _, want := range []string{`"client_left"`, protocol.HeaderOutcome + ": not-applied"} {
		if !strings.Contains(string(got), want) {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}

// A write that waits for a leader is dropped when its client leaves.
func TestAbandonedWriteWithoutALeader(t *testing.T) {
	t.Parallel()
	raft := harness.FreePorts(t, 2)
	members := []consensus.Member{{ID: "n1", Raft: raft[0]}, {ID: "n2", Raft: raft[1]}}
	var nodes []*Server
	for _, m := range members {
		cfg := engine.DefaultConfig()
		cfg.ID = m.ID
		cfg.DataDir = t.TempDir()
		cfg.RaftListen = m.Raft
		cfg.InitialCluster = members
		s, err := Open(cfg, Config{Listen: "127.0.0.1:0", Connections: 10}, nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		nodes = append(nodes, s)
	}
	for _, s := range nodes {
		if err := s.Node.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	nodes[1].Close()
	harness.Until(t, "no leader", func() bool { return nodes[0].Node.Group.Report().Leader.ID == "" })
	c := dial(t, nodes[0].Addr())
	_, _ = io.WriteString(c, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	leave(t, c, func() {})
}

// The handler of a route does not run for a client that has left while its request waited.
func TestAbandonedWriteToARoute(t *testing.T) {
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
	cfg.ID = "n1"
	cfg.DataDir = t.TempDir()
	cfg.RaftListen = "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{ID: "n1", Raft: "n1.test:9081"}}
	s, err := Open(cfg, Config{Listen: "127.0.0.1:0", Connections: 10, Setup: func(s *Server) {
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
	c := dial(t, s.Addr())
	_, _ = io.WriteString(c, "POST /order HTTP/1.1\r\nHost: x\r\n\r\n")
	<-arrived
	leave(t, c, func() { time.AfterFunc(150*time.Millisecond, func() { close(released) }) })
}

// The writes of a mux are dropped if the balancer has closed it while they waited. Here, the mux waits
// behind a read.
func TestAbandonedMux(t *testing.T) {
	t.Parallel()
	node := serving(t)
	node.write("watched", "x")
	etag := node.do("GET", "/kv/watched", "").Header.Get("ETag")
	requests := "GET /kv/watched?wait=1s HTTP/1.1\r\nHost: x\r\nIf-None-Match: " + etag + "\r\n\r\n" +
		"GET " + protocol.PathMux + " HTTP/1.1\r\nHost: x\r\nUpgrade: " + protocol.Mux + "\r\n\r\n"
	write := "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx"
	c := dial(t, node.Addr())
	_, _ = c.Write(protocol.AppendFrame([]byte(requests), 0, []byte(write)))
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if got, _ := io.ReadAll(c); !strings.Contains(string(got), "HTTP/1.1 101") {
		t.Fatalf("got %q, want the beginning of a mux", got)
	}
	harness.Until(t, "the end of the mux", func() bool { return node.api.server.Stats().Open == 0 })
	if status := node.do("GET", "/kv/a", "").Status; status != http.StatusNotFound {
		t.Errorf("status of the key = %d, want 404", status)
	}
}
