package lb_test

import (
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// POST /drain must not cut long polls short, or their clients would reconnect in a tight loop. They
// return early only when the balancer shuts down.
func TestLongPollsReturnEarlyOnlyAtShutdown(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.setHandler(func(ctx *fasthttp.RequestCtx) {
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

	bal := startBalancer(t, config(n))
	bal.waitForView(t, 1, "n1")

	do(t, client(t), "POST", "http://"+bal.AdminAddr()+"/drain", "")
	if resp := do(t, client(t), "GET", bal.url("/kv/a?wait=1s"), ""); resp.body != "timed out" {
		t.Errorf("long poll after /drain: body = %q, want %q", resp.body, "timed out")
	}

	eventually(t, "the first poll to complete", func() bool { return bal.Status().Requests.InFlight == 0 })
	poll := doAsync(client(t), "GET", bal.url("/kv/a?wait=25s"), "")
	eventually(t, "the second poll to arrive", func() bool { return bal.Status().Requests.InFlight == 1 })
	bal.stopForSuccessor(t)
	if resp := await(t, poll); resp.body != "cut short" {
		t.Errorf("long poll during shutdown: body = %q, want %q", resp.body, "cut short")
	}
}

// Each outage is shorter than the hold timeout, but together they are longer.
func TestLongPollIsHeldThroughSeveralOutages(t *testing.T) {
	t.Parallel()
	const outages, outageLength = 4, 600 * time.Millisecond
	n := startNode(t, "n1")
	n.becomeLeader(1)
	var attempts atomic.Int64
	reject := make(chan struct{})
	n.setHandler(func(ctx *fasthttp.RequestCtx) {
		if string(ctx.Path()) != "/kv/a" || attempts.Add(1) > outages {
			return
		}
		select {
		case <-reject:
			writeError(ctx, 503, "no_leader", "")
		case <-t.Context().Done():
		}
	})
	cfg := config(n)
	cfg.HoldTimeout = 2 * time.Second
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	poll := doAsync(client(t), "GET", bal.url("/kv/a?wait=25s"), "")
	for i := range int64(outages) {
		eventually(t, "the poll to reach the node", func() bool { return attempts.Load() == i+1 })
		<-time.After(150 * time.Millisecond) // a quick rejection would be part of the same outage
		makeUnready(n)
		bal.waitForView(t, 0, "")
		reject <- struct{}{}
		<-time.After(outageLength)
		n.becomeLeader(uint64(i + 2))
	}
	wantStatus(t, await(t, poll), 200)
}

func TestLongPollThatIsTooOldTriesEachNodeOnce(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	nodes[0].becomeLeader(1)
	var attempts atomic.Int64
	for _, n := range nodes {
		n.setHandler(func(ctx *fasthttp.RequestCtx) {
			attempts.Add(1)
			<-time.After(150 * time.Millisecond) // long enough to pass for a poll that has waited
			writeError(ctx, 410, "too_old", "")
		})
	}
	bal := startBalancer(t, config(nodes...))
	bal.waitForView(t, 3, "n1")

	wantError(t, do(t, client(t), "GET", bal.url("/kv?since=x&wait=1s"), ""), 410, "too_old")
	wantEqual(t, "attempts", attempts.Load(), 3)
}
