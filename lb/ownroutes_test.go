package lb_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/valyala/fasthttp"
)

// Unless the nodes report that they have routes, writes outside the node API carry no sequence
// number. If the response is lost, the write is not retried and its outcome is unknown.
func TestWritesToOtherRoutesAreNotSentAgain(t *testing.T) {
	t.Parallel()
	for _, request := range []string{"POST /order", "POST /kv/a/%2e%2e/..%2forder"} {
		t.Run(request, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			p := k.start(t, config(k.nodes...))
			k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				k.elect(k.nodes[1], 3)
				return hangUp(ctx)
			}})

			got := raw(t, p.Addr(), request+" HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx")
			if !strings.HasPrefix(got, "HTTP/1.1 502") || !strings.Contains(got, "Dengine-Outcome: unknown") {
				t.Errorf("route write: got %q, want 502 with outcome unknown", got)
			}

			p.settled(t, 3, "n2")
			k.once(t, "/order", 1)
			k.locked(func() { wantEqual(t, "attempts without a sequence number", k.plain["/order"], 1) })
		})
	}
}

// Route requests must not use a mux, because muxes serve only the node API.
func TestOtherRoutesUseNoMux(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	for _, n := range k.nodes {
		n.answer(func(ctx *fasthttp.RequestCtx) {
			if isMuxed(ctx) && !strings.HasPrefix(string(ctx.Path()), "/kv") {
				ctx.SetStatusCode(404)
				return
			}
			k.serve(n, ctx)
		})
	}

	p := k.start(t, config(k.nodes...))
	writers(t, p, 16)
	p.muxed(t, 1)

	var wg sync.WaitGroup
	for i := range 16 {
		c := client(t)
		wg.Go(func() {
			for n := range 25 {
				path := fmt.Sprintf("/order/%d-%d", i, n)
				checkEchoesPath(t, c, p, "POST", path, "x")
			}
		})
	}
	wg.Wait()
}

// A newly elected leader receives API writes immediately, but route writes are held until it
// reports that it is accepting writes.
func TestOtherRoutesWaitForTheLeader(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	next := k.nodes[1]
	next.answer(func(ctx *fasthttp.RequestCtx) {
		ctx.Response.Header.SetBytesV("Dengine-Sequence", ctx.Request.Header.Peek("Dengine-Sequence"))
		ctx.SetBodyString(next.id + string(ctx.Path()))
	})
	p := k.start(t, config(k.nodes...))

	k.nodes[0].follow(3)
	next.set(func(r *healthcheck.Report) {
		r.Role, r.Term, r.Primary, r.Replica, r.Following, r.Ready = healthcheck.RoleLeader, 3, false, false, false, false
	})
	p.settled(t, 2, "n2")

	order := async(client(t), "POST", p.url("/order"), "x")
	eventually(t, "the request to wait", func() bool { return p.Status().Held.Now == 1 })
	if r := do(t, client(t), "PUT", p.url("/kv/a"), "x"); r.body != "n2/kv/a" {
		t.Errorf("write to the API: got %+v, want body n2/kv/a", r)
	}

	next.lead(3)
	wantBody(t, await(t, order), "n2/order")
}

// startWithRoutes starts a cluster whose nodes report that they have routes, and a balancer in
// front of it.
func withRoutes(t *testing.T) (*keepers, *proxy) {
	t.Helper()
	k := startKeepers(t)
	for _, n := range k.nodes {
		n.set(func(r *healthcheck.Report) { r.Routes = true })
	}
	return k, k.start(t, config(k.nodes...))
}

// A route write is replayed on a second leader but not on a third, in case its handler is crashing
// the nodes.
func TestRouteIsRepeatedOnce(t *testing.T) {
	t.Parallel()
	for losses, want := range map[int]int{1: 200, 2: 502} {
		k, p := withRoutes(t)
		for i := range losses {
			k.fail(k.nodes[i], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				k.elect(k.nodes[i+1], uint64(3+i))
				return hangUp(ctx)
			}})
		}

		if r := do(t, client(t), "POST", p.url("/order"), "x"); r.status != want {
			t.Errorf("after %d lost responses: got %+v, want %d", losses, r, want)
		}
		k.once(t, "/order", 2)
	}
}

// If a route declines the sequence number, the write is resent without one, unless an earlier
// attempt is in doubt.
func TestRouteDeclinesTheNumber(t *testing.T) {
	t.Parallel()
	k, p := withRoutes(t)
	decline := fault{before: func(ctx *fasthttp.RequestCtx) bool {
		hasSequence := len(ctx.Request.Header.Peek("Dengine-Sequence")) > 0
		if hasSequence {
			problem(ctx, 421, "not_once", "not-applied")
		}
		return hasSequence
	}}

	k.fail(k.nodes[0], decline)
	wantStatus(t, do(t, client(t), "POST", p.url("/plain"), "x"), 200)

	k.fail(k.nodes[1], decline)
	k.fail(k.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
		k.elect(k.nodes[1], 3)
		return hangUp(ctx)
	}})
	if r := do(t, client(t), "POST", p.url("/order"), "x"); r.header.Get("Dengine-Outcome") != "unknown" {
		t.Errorf("replay declined by the new leader: got %+v, want outcome unknown", r)
	}
	k.once(t, "/order", 2)
}

// A write whose sequence number was declined must not be resent after the client disconnects,
// because it could overwrite the client's next write.
func TestDeclinedWriteEndsWithItsClient(t *testing.T) {
	t.Parallel()
	k, p := withRoutes(t)
	c := dial(t, p.Addr())
	k.fail(k.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		_ = c.Close()
		problem(ctx, 421, "not_once", "not-applied")
		return true
	}})

	if _, err := fmt.Fprint(c, "POST /order HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx"); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the write to finish", func() bool { return p.Status().Requests.Writes == 1 })

	k.locked(func() {
		if n := k.arrived["/order"]; n != 1 {
			t.Errorf("the write was sent %d times, want 1", n)
		}
	})
}
