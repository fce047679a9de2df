package httpapi_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/test/harness"
)

// A write that is waiting for a leader must be dropped when the client disconnects.
func TestLeaderlessNodeDropsWriteWhenClientDisconnects(t *testing.T) {
	t.Parallel()
	raft := harness.FreePorts(t, 2)
	members := []consensus.Member{{Name: "n1", Raft: raft[0]}, {Name: "n2", Raft: raft[1]}}
	var nodes []*server.Server
	for _, m := range members {
		cfg := engine.DefaultConfig()
		cfg.Name = m.Name
		cfg.DataDir = t.TempDir()
		cfg.RaftListen = m.Raft
		cfg.InitialCluster = members
		cfg.InitialClusterState = consensus.StateNew
		cfg.WriteTimeout = 2 * harness.WaitTimeout
		s, err := server.Open(cfg, server.Config{Listen: "127.0.0.1:0", Connections: 10}, nil)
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
	harness.Until(t, "the cluster to lose its leader", func() bool { return nodes[0].Node.Group.Report().Leader.ID == "" })

	c := clustertest.Dial(t, nodes[0].Addr())
	_, _ = io.WriteString(c, "PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx")
	clustertest.AbandonWrite(t, c, func() {})

	// The same goes for a batch.
	batch := batchBody(`"put":"a","value":"x"`, `"delete":"b"`)
	c = clustertest.Dial(t, nodes[0].Addr())
	fmt.Fprintf(c, "POST /kv/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(batch), batch)
	clustertest.AbandonWrite(t, c, func() {})

	// With failfast, the node gives up even though the client is still connected.
	resp := clustertest.NewClient(t, nodes[0]).Do("POST", "/kv/batch?failfast", batch)
	wantNotApplied(t, resp, http.StatusServiceUnavailable)
}

// Queued writes on a mux must be dropped if the balancer closes it first. We delay the mux by
// pipelining its upgrade request behind a long poll.
func TestQueuedWritesAreDroppedIfMultiplexedConnectionCloses(t *testing.T) {
	t.Parallel()
	node := clustertest.StartSingleWithClient(t)
	node.Write("watched", "x")
	etag := node.Do("GET", "/kv/watched", "").Header.Get("ETag")
	requests := "GET /kv/watched?wait=1s HTTP/1.1\r\nHost: localhost\r\nIf-None-Match: " + etag + "\r\n\r\n" +
		"GET " + protocol.PathMux + " HTTP/1.1\r\nHost: localhost\r\nUpgrade: " + protocol.Mux + "\r\n\r\n"
	write := "PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx"

	c := clustertest.Dial(t, node.Addr())
	_, _ = c.Write(protocol.AppendFrame([]byte(requests), 0, []byte(write)))
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if got, _ := io.ReadAll(c); !strings.Contains(string(got), "HTTP/1.1 101") {
		t.Fatalf("responses = %q, want a 101 for the upgrade to multiplexing", got)
	}

	harness.Until(t, "the multiplexed connection to close", func() bool { return node.API.Server().Stats().Open == 0 })
	if status := node.Do("GET", "/kv/a", "").Status; status != http.StatusNotFound {
		t.Errorf("the abandoned write was not dropped: GET of its key returned status %d, want 404", status)
	}
}
