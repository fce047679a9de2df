package engine_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
)

// A node that restarts without a majority cannot tell which of its log entries are committed. It
// must reject reads on every endpoint, rather than report an acknowledged key as missing.
func TestHTTPReadsFailUntilNodeCatchesUp(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts300ms)
	c.putAnywhere("s/a", "v")
	for i := range c.Nodes {
		c.Stop(i)
	}
	c.Start(0)

	wantRejected := func(desc string, resp clustertest.Response) {
		t.Helper()
		// The reason changes once raft times out and the node becomes a candidate.
		hasReason := strings.Contains(resp.Body, "it has no known leader") || strings.Contains(resp.Body, "it is requesting votes")
		if !hasReason {
			t.Errorf("%s: body = %s, want it to explain that there is no leader", desc, resp.Body)
		}
		wantStatus(t, desc, resp, 503, "starting")
	}
	for _, read := range multiKeyReads {
		wantRejected("multi-key read", read(c, 0, "consistency=eventual"))
	}

	// Reuse one connection so that the later requests take the fast path.
	client := &http.Client{Transport: &http.Transport{}, Timeout: harness.WaitTimeout}
	defer client.CloseIdleConnections()
	for range 3 {
		resp, err := client.Get(c.API(0, "/kv/s/a?consistency=eventual"))
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		wantRejected("single-key read", clustertest.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(body)})
	}
}
