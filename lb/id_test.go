package lb_test

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
)

// The client and the backend see the same request id. A missing or invalid id is replaced with a
// generated one.
func TestRequestHasOneID(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.answer(func(ctx *fasthttp.RequestCtx) {
		ctx.Response.Header.Set("X-Request-Id", "the backend's own")
		ctx.SetBody(ctx.Request.Header.Peek("X-Request-Id"))
	})
	p := start(t, config(n))
	p.settled(t, 1, "")

	c := client(t)
	made := make(map[string]bool)
	for _, given := range []string{"", "abc-123", strings.Repeat("a", 128), strings.Repeat("a", 129), `"x"`, "a b", "", "abc-123"} {
		r := do(t, c, "GET", p.url("/kv/a"), "", "X-Request-Id", given, "Traceparent", "00-1-2-01")
		kept := given == "abc-123" || len(given) == 128
		if ids := r.header["X-Request-Id"]; len(ids) != 1 || ids[0] != r.body || (r.body == given) != kept || !kept && (len(r.body) != 16 || made[r.body]) {
			t.Errorf("%q: the backend gets %q, and the client %q", given, r.body, ids)
		}
		made[r.body] = true
	}
}

func TestAccessLogHasFailedAttempts(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	nodes[0].answer(func(ctx *fasthttp.RequestCtx) { nodes[0].end(ctx) })
	cfg := config(nodes...)
	path := filepath.Join(t.TempDir(), "access.log")
	cfg.AccessLog = path
	p := start(t, cfg)
	p.settled(t, 3, "")

	c := client(t)
	for range 3 {
		do(t, c, "GET", p.url("/kv/a"), "", "X-Request-Id", "mine", "Traceparent", "00-1-2-01")
	}

	eventually(t, "the failed attempt to be logged", func() bool {
		log, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		for _, line := range bytes.Split(log, []byte("\n")) {
			var l struct {
				ID, Trace, Backend string
				Attempts           int
				Tries              []struct{ Backend, Cause string }
			}
			if json.Unmarshal(line, &l) == nil && len(l.Tries) > 0 {
				if l.ID != "mine" || l.Trace != "00-1-2-01" || l.Backend == "n1" || l.Attempts != 2 || l.Tries[0].Backend != "n1" || l.Tries[0].Cause == "" {
					t.Errorf("access log: got %s, want id mine, trace 00-1-2-01 and 2 attempts, of which the first failed on n1 with a cause", line)
				}
				return true
			}
		}
		return false
	})
}
