package engine_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
)

// A node that was restarted without a majority does not know which entries of its log are
// committed. No route may report that an acknowledged key does not exist.
func TestNodeThatHasNotCaughtUpServesNoHTTPRead(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts300ms)
	c.putAnywhere("s/a", "v")
	for i := range c.Nodes {
		c.Stop(i)
	}
	c.Start(0)
	rejected := func(what string, a clustertest.Response) {
		t.Helper()
		// After raft's timeout, the node is a candidate.
		hasReason := strings.Contains(a.Body, "it has no known leader") || strings.Contains(a.Body, "it is requesting votes")
		if a.Status != 503 || a.Code() != "starting" || !hasReason {
			t.Errorf("%s: got %+v, want 503 starting with the reason", what, a)
		}
	}
	for _, read := range readers {
		rejected("many keys", read(c, 0, "consistency=eventual"))
	}
	kept := &http.Client{Transport: &http.Transport{}, Timeout: harness.Patience} // later requests on a connection take the fast path
	defer kept.CloseIdleConnections()
	for range 3 {
		resp, err := kept.Get(c.API(0, "/kv/s/a?consistency=eventual"))
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		rejected("one key", clustertest.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(body)})
	}
}
