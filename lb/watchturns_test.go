package lb_test

import (
	"io"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

// startWatchedNode starts a balancer in front of one node, which answers polls immediately. It writes an event
// to each stream, which it then keeps open unless the query has "end".
func startWatchedNode(t *testing.T, configure func(*lb.Config)) *testBalancer {
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.setHandler(func(ctx *fasthttp.RequestCtx) {
		if string(ctx.Request.Header.Peek("Accept")) != protocol.EventStreamType {
			return
		}
		r := watchRequest{t: t, conn: ctx.Conn()}
		r.startStream()
		r.send(watchEvent("1", "a"))
		if ctx.QueryArgs().Has("end") {
			r.send("")
		} else {
			r.keepTalking()
		}
		r.conn.Close()
	})

	cfg := config(n)
	configure(&cfg)
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")
	return bal
}

func TestOldWatchIsLeftToAClientThatCanPoll(t *testing.T) {
	t.Parallel()
	bal := startWatchedNode(t, func(cfg *lb.Config) { lb.Tune(cfg).WatchLifetime = 0 })

	w := harness.OpenWatch(t, bal.url("/kv?end&wait=3s"))
	w.Page()
	if _, err := w.Next(); err != io.EOF {
		t.Fatalf("the next event's error is %v, want a complete response", err)
	}
	eventually(t, "the connection to be released", func() bool { return bal.LongRunning() == 0 })

	plain := harness.OpenWatch(t, bal.url("/kv?end"))
	plain.Page()
	wantEqual(t, "the page after a plain watch has been resumed", plain.Page().String(), "1=a")
}

func TestWatchGivesWayToALongPoll(t *testing.T) {
	t.Parallel()
	for query, wantErr := range map[string]error{"prefix=p": nil, "wait=3s": io.EOF} {
		t.Run(query, func(t *testing.T) {
			t.Parallel()
			bal := startWatchedNode(t, func(cfg *lb.Config) { cfg.BackendConns, cfg.HoldTimeout = 2, 20*time.Second })
			w := harness.OpenWatch(t, bal.url("/kv?"+query))
			w.Page()

			wantStatus(t, do(t, client(t), "GET", bal.url("/kv/lock?wait=3s"), ""), 200)
			if _, err := w.Next(); err != wantErr {
				t.Errorf("the next event's error is %v, want %v", err, wantErr)
			}
		})
	}
}
