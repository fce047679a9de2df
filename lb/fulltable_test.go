package lb_test

import (
	"sync/atomic"
	"testing"

	"github.com/valyala/fasthttp"
)

// Space in the deduplication table takes minutes to free up, so holding the write would not help.
func TestWriteIsNotHeldForSpaceInDeduplicationTable(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	var attempts atomic.Int64
	dc.nodes[0].setHandler(func(ctx *fasthttp.RequestCtx) {
		code := string(ctx.Request.Header.Peek("Idempotency-Key"))
		if code == "" {
			dc.serve(dc.nodes[0], ctx)
			return
		}
		attempts.Add(1)
		writeError(ctx, 503, code, "not-applied")
	})
	bal := dc.startBalancer(t, config(dc.nodes...))

	for _, code := range []string{"idempotency_share_exceeded", "deduplication_full"} {
		for _, path := range []string{"/kv/a", "/route"} {
			resp := do(t, client(t), "PUT", bal.url(path), "v", "Idempotency-Key", code)
			what := code + " from " + path
			wantEqual(t, what+": status", resp.status, 503)
			wantEqual(t, what+": outcome", resp.header.Get("Dengine-Outcome"), "not-applied")
			wantEqual(t, what+": attempts", attempts.Swap(0), 1)
		}
	}
	wantEqual(t, "sequence numbers in use", bal.Status().Session.InFlight, 0)
}
