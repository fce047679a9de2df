package lb_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// POST /drain must not cut long polls short, or their clients would reconnect in a tight loop. They
// return early only when the balancer shuts down.
func TestOnlyAStopCutsLongPollsShort(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.lead(1)
	n.answer(func(ctx *fasthttp.RequestCtx) {
		wait, _ := protocol.ParseWait(string(ctx.QueryArgs().Peek(protocol.ArgWait)))
		waited, _ := strconv.Atoi(string(ctx.Request.Header.Peek(protocol.HeaderWaited)))
		if time.Duration(waited)*time.Millisecond >= protocol.MaxWait {
			ctx.SetBodyString("cut short")
			return
		}
		select {
		case <-time.After(wait):
			ctx.SetBodyString("timed out")
		case <-t.Context().Done():
		}
	})

	p := start(t, config(n))
	p.settled(t, 1, "n1")

	do(t, client(t), "POST", "http://"+p.AdminAddr()+"/drain", "")
	if r := do(t, client(t), "GET", p.url("/kv/a?wait=1s"), ""); r.body != "timed out" {
		t.Errorf("long poll after /drain: body = %q, want %q", r.body, "timed out")
	}

	eventually(t, "the first poll to complete", func() bool { return p.Status().Requests.InFlight == 0 })
	poll := async(client(t), "GET", p.url("/kv/a?wait=25s"), "")
	eventually(t, "the second poll to arrive", func() bool { return p.Status().Requests.InFlight == 1 })
	p.stopForSuccessor(t)
	if r := await(t, poll); r.body != "cut short" {
		t.Errorf("long poll during a stop: body = %q, want %q", r.body, "cut short")
	}
}
