package lb_test

import (
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/valyala/fasthttp"
)

// startWithoutSession starts a balancer in front of a cluster that refuses to open a session.
func startWithoutSession(t *testing.T) (*dedupCluster, *testBalancer) {
	t.Helper()
	dc := startDedupCluster(t)
	dc.withLock(func() { dc.rejectOpen = true })

	cfg := config(dc.nodes...)
	cfg.BackendTimeout = 10 * waitTimeout
	bal := startBalancer(t, cfg)
	bal.waitForView(t, len(dc.nodes), "n1")
	bal.waitForSession(t, "refused")
	return dc, bal
}

func TestKeyedWriteSurvivesFailoverWithoutSession(t *testing.T) {
	t.Parallel()
	for name, crashes := range map[string]bool{"crash": true, "freeze": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc, bal := startWithoutSession(t)

			var arrived atomic.Bool
			dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
				arrived.Store(true)
				if !crashes {
					<-t.Context().Done()
				}
				return hangUp(ctx)
			}})
			dc.setFault(dc.nodes[1], fault{before: func(ctx *fasthttp.RequestCtx) bool {
				ctx.SetBody(ctx.Request.Header.Peek("Idempotency-Key"))
				return true
			}})

			pending := doAsync(client(t), "PUT", bal.url("/kv/a"), "x", "Idempotency-Key", "k1")
			eventually(t, "the write to reach the leader", arrived.Load)
			dc.nodes[1].becomeLeader(3)

			resp := await(t, pending)
			wantOK(t, resp, "k1")
			wantOutcome(t, resp, "")
		})
	}
}

func TestOtherWritesAreSentOnceWithoutSession(t *testing.T) {
	t.Parallel()
	dc, bal := startWithoutSession(t)
	dc.setFault(dc.nodes[0], fault{after: hangUp})

	for path, key := range map[string]string{"/kv/txn": "", "/kv/batch": "k1", "/orders": "k2"} {
		resp := do(t, client(t), "POST", bal.url(path), "{}", "Idempotency-Key", key)
		wantStatus(t, resp, http.StatusBadGateway)
		wantOutcome(t, resp, "unknown")
		dc.checkExecutedOnce(t, path, 1)
	}
}
