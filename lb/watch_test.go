package lb_test

import (
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

// A watchRequest is a watch that a fake node has received, and that the test answers.
type watchRequest struct {
	t      *testing.T
	node   *fakeNode
	header *fasthttp.RequestHeader
	conn   net.Conn
}

// get returns all values of a header, whatever the case of its name.
func (r watchRequest) get(name string) (values string) {
	for key, value := range r.header.All() {
		if strings.EqualFold(string(key), name) {
			values += string(value)
		}
	}
	return values
}

func (r watchRequest) startStream() {
	write(r.t, r.conn, "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n")
}

// send writes a chunk. An empty one completes the response.
func (r watchRequest) send(text string) {
	write(r.t, r.conn, fmt.Sprintf("%x\r\n%s\r\n", len(text), text))
}

// keepTalking keeps the stream from counting as silent until its connection is closed.
func (r watchRequest) keepTalking() {
	for range time.Tick(time.Second) {
		if _, err := io.WriteString(r.conn, "1\r\n:\r\n"); err != nil {
			return
		}
	}
}

func (r watchRequest) respond(status int, body string) {
	const format = "HTTP/1.1 %d X\r\nDengine-Node: n\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s"
	write(r.t, r.conn, fmt.Sprintf(format, status, len(body), body))
}

func watchEvent(id, value string) string {
	return fmt.Sprintf("id: %s\ndata: {\"items\":[{\"key\":%[1]q,\"found\":true,\"value\":%q}]}\n\n", id, value)
}

// A watchTest has three fake nodes, of which n1 leads, and a client whose watch has reached first.
type watchTest struct {
	t        *testing.T
	bal      *testBalancer
	requests chan watchRequest
	first    watchRequest
	client   *harness.Watch
}

func startWatchTest(t *testing.T, configure func(*lb.Config), headers ...string) *watchTest {
	w := &watchTest{t: t, requests: make(chan watchRequest, 1)}
	nodes := []*fakeNode{startNode(t, "n1"), startNode(t, "n2"), startNode(t, "n3")}
	for _, n := range nodes {
		n.becomeFollower(1)
		n.setHandler(func(ctx *fasthttp.RequestCtx) {
			if string(ctx.Path()) != protocol.PathKV {
				return
			}
			r := watchRequest{t: t, node: n, header: new(fasthttp.RequestHeader), conn: ctx.Conn()}
			ctx.Request.Header.CopyTo(r.header)
			select {
			case w.requests <- r:
			case <-t.Context().Done():
			}
			<-t.Context().Done()
		})
	}
	nodes[0].becomeLeader(1)

	cfg := config(nodes...)
	if configure != nil {
		configure(&cfg)
	}
	w.bal = startBalancer(t, cfg)
	w.bal.waitForView(t, 3, "n1")

	started := make(chan watchRequest, 1)
	go func() {
		r := <-w.requests
		r.startStream()
		started <- r
	}()
	w.client = harness.OpenWatch(t, w.bal.url("/kv?prefix=p"), headers...)
	w.first = <-started
	return w
}

func (w *watchTest) next() watchRequest {
	w.t.Helper()
	return harness.Receive(w.t, "the watch to be resumed", w.requests)
}

func (w *watchTest) wantPage(want string) {
	w.t.Helper()
	if got := w.client.Page().String(); got != want {
		w.t.Fatalf("page = %.100q, want %.100q", got, want)
	}
}

func (w *watchTest) wantAborted() {
	w.t.Helper()
	if rest, err := w.client.End(); err != io.ErrUnexpectedEOF || len(rest) > 0 {
		w.t.Errorf("the response ended with %v after %d more events, want it to be cut off", err, len(rest))
	}
	eventually(w.t, "the request to finish", func() bool { return w.bal.Status().Requests.InFlight == 0 })
	wantEqual(w.t, "buffered bytes", w.bal.Status().Requests.BufferedBytes, 0)
}

func TestWatchResumesFromItsLastWholeEvent(t *testing.T) {
	t.Parallel()
	start := time.Now()
	w := startWatchTest(t, nil, "Last-Event-ID: 0", "Dengine-Min-Index: 7", "Authorization: Bearer x", "X-Dengine-Elapsed: 99999999")
	opened := time.Now()
	wantEqual(t, "the first node", w.first.node.id, "n1")
	wantEqual(t, "the first position", w.first.get("Last-Event-ID"), "0")

	large := strings.Repeat("x", 300<<10)
	w.first.send(watchEvent("1", "a") + watchEvent("2", large) + watchEvent("3", large)[:200<<10])
	w.wantPage("1=a")
	w.wantPage("2=" + large)
	eventually(t, "the unfinished event to be counted", func() bool { return w.bal.Status().Requests.BufferedBytes > 100<<10 })
	leastElapsed := time.Since(opened)
	w.first.conn.Close()

	second := w.next()
	if second.node == w.first.node {
		t.Error("the watch went back to the node that broke it")
	}
	wantEqual(t, "position", second.get("Last-Event-ID"), "2")
	wantEqual(t, "minimum index", second.get("Dengine-Min-Index"), "")
	wantEqual(t, "token", second.get("Authorization"), "Bearer x")
	ms, _ := strconv.ParseInt(second.get(protocol.HeaderElapsed), 10, 64)
	if ms < leastElapsed.Milliseconds() || ms > time.Since(start).Milliseconds() {
		t.Errorf("elapsed time = %d ms, want %v to %v", ms, leastElapsed, time.Since(start))
	}

	// A node's planned end is hidden too.
	second.startStream()
	second.send(watchEvent("4", "b"))
	second.send("")
	w.wantPage("4=b")
	third := w.next()
	wantEqual(t, "position", third.get("Last-Event-ID"), "4")
	third.startStream()
	third.send(watchEvent("5", "c"))
	w.wantPage("5=c")

	w.client.Response.Body.Close()
	eventually(t, "the request to finish", func() bool { return w.bal.Status().Requests.InFlight == 0 })
}

func TestWatchSkipsNodesThatCannotStream(t *testing.T) {
	t.Parallel()
	w := startWatchTest(t, nil)
	w.first.send("")
	w.next().respond(503, `{"error":"no_leader"}`)
	w.next().respond(200, `{"items":[]}`)

	last := w.next()
	last.startStream()
	last.send(watchEvent("1", "a"))
	w.wantPage("1=a")
}

func TestWatchLeavesANodeThatIsSilentOrOutOfTouch(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"silent", "out of touch"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			w := startWatchTest(t, nil)
			if fault == "out of touch" {
				w.first.node.update(func(r *healthcheck.Report) { r.Role, r.Ready = healthcheck.RoleFollower, false })
				go w.first.keepTalking()
			}

			second := w.next()
			second.startStream()
			second.send(watchEvent("1", "a"))
			w.wantPage("1=a")
		})
	}
}

func TestWatchLeavesANodeThatGetsNoReads(t *testing.T) {
	t.Parallel()
	w := startWatchTest(t, nil)
	go w.first.keepTalking()
	wantStatus(t, do(t, client(t), "POST", "http://"+w.bal.AdminAddr()+"/drain?backend="+w.first.node.id, ""), 202)

	second := w.next()
	if second.node == w.first.node {
		t.Error("the watch went back to the drained node")
	}
	second.startStream()
	second.send(watchEvent("1", "a"))
	w.wantPage("1=a")
}

func TestWatchIsCutOffIfItCannotBeResumed(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*watchTest){
		"the token is revoked": func(w *watchTest) {
			w.first.conn.Close()
			w.next().respond(401, `{"error":"unauthorized"}`)
		},
		"no node sends an event": func(w *watchTest) {
			w.first.send("")
			for range 2 {
				r := w.next()
				r.startStream()
				r.send("")
			}
		},
		"an event that is too large to hold breaks": func(w *watchTest) {
			go func() {
				w.first.send("id: 1\ndata: " + strings.Repeat("x", 9<<20))
				w.first.conn.Close()
			}()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := startWatchTest(t, nil)
			fail(w)
			w.wantAborted()
		})
	}
}

func TestWatchKeepsItsShareOfBackendConnections(t *testing.T) {
	t.Parallel()
	w := startWatchTest(t, func(cfg *lb.Config) { cfg.BackendConns = 2 })
	doAsync(client(t), "GET", w.bal.url("/kv?prefix=p"), "", "Accept", "text/event-stream")
	if w.next().node == w.first.node {
		t.Error("two watches took all of a node's connections")
	}
}

func TestWatchesLeaveTheLeaderConnectionsForUploads(t *testing.T) {
	t.Parallel()
	w := startWatchTest(t, func(cfg *lb.Config) { cfg.BackendConns = 8 })
	w.first.send(watchEvent("1", "a"))
	w.wantPage("1=a") // by now, the balancer counts the stream
	go w.first.keepTalking()

	watches := map[string]int{w.first.node.id: 1}
	for range 2 {
		doAsync(client(t), "GET", w.bal.url("/kv?prefix=p"), "", "Accept", "text/event-stream")
		watches[w.next().node.id]++
	}
	wantEqual(t, "watches on the leader", watches["n1"], 1)
}
