package lb_test

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
)

// The client and the backend see the same request id. A missing or invalid id is replaced with a
// generated one.
func TestClientAndBackendSeeSameRequestID(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.setHandler(func(ctx *fasthttp.RequestCtx) {
		ctx.Response.Header.Set("X-Request-Id", "the backend's own")
		ctx.SetBody(ctx.Request.Header.Peek("X-Request-Id"))
	})
	bal := startBalancer(t, config(n))
	bal.waitForView(t, 1, "")

	c := client(t)
	seen := make(map[string]bool)
	for _, given := range []string{"", "abc-123", strings.Repeat("a", 128), strings.Repeat("a", 129), `"x"`, "a b", "", "abc-123"} {
		resp := do(t, c, "GET", bal.url("/kv/a"), "", "X-Request-Id", given, "Traceparent", "00-1-2-01")
		if ids := resp.header["X-Request-Id"]; !slices.Equal(ids, []string{resp.body}) {
			t.Errorf("client sent X-Request-Id %q and got back %q, want %q (the ID that the backend saw)", given, ids, resp.body)
		}

		switch valid := given == "abc-123" || len(given) == 128; {
		case valid:
			wantEqual(t, "forwarded id", resp.body, given)
		case resp.body == given:
			t.Errorf("invalid request ID %q was forwarded, want a generated one", given)
		case len(resp.body) != 16:
			t.Errorf("request ID %q was replaced with %q, want a 16-character ID", given, resp.body)
		case seen[resp.body]:
			t.Errorf("request ID %q was replaced with %q, which was already used", given, resp.body)
		}
		seen[resp.body] = true
	}
}

func TestAccessLogListsFailedAttempts(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	nodes[0].setHandler(func(ctx *fasthttp.RequestCtx) { nodes[0].closeConn(ctx) })
	cfg := config(nodes...)
	path := filepath.Join(t.TempDir(), "access.log")
	cfg.AccessLog = path
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "")

	c := client(t)
	for range 3 {
		do(t, c, "GET", bal.url("/kv/a"), "", "X-Request-Id", "mine", "Traceparent", "00-1-2-01")
	}

	eventually(t, "the failed attempt to be logged", func() bool {
		log, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		for line := range bytes.SplitSeq(log, []byte("\n")) {
			var l struct {
				ID, Trace, Backend string
				Attempts           int
				Tries              []struct{ Backend, Cause string }
			}
			if json.Unmarshal(line, &l) == nil && len(l.Tries) > 0 {
				wantEqual(t, "logged id", l.ID, "mine")
				wantEqual(t, "logged trace", l.Trace, "00-1-2-01")
				wantEqual(t, "logged attempts", l.Attempts, 2)
				wantEqual(t, "backend of the failed attempt", l.Tries[0].Backend, "n1")
				if l.Tries[0].Cause == "" {
					t.Errorf("failed attempt was logged without a cause: %s", line)
				}
				if l.Backend == "n1" {
					t.Error("logged backend = n1, want the node that served the retry")
				}
				return true
			}
		}
		return false
	})
}
