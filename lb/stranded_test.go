package lb_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// takeover is a service whose first leader, "old", holds each request until it is released. Its other
// backend, "new", is out of rotation until it takes over.
type takeover struct {
	*testBalancer
	oldStatus atomic.Int64 // status code for health checks, or noAnswer
	newStatus atomic.Int64
	received  atomic.Bool // set once a request has reached the old leader
	release   func()
}

const (
	noAnswer = 0  // close the connection
	frozen   = -1 // keep the check waiting
)

// streamStarts holds what the old leader sends for some paths before it holds the request.
var streamStarts = map[string]string{
	"/events": "HTTP/1.1 200 OK\r\n\r\nhello",
	"/sse":    "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: hello\n\n",
	"/socket": "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello",
}

func startTakeover(t *testing.T, options ...func(*lb.Config)) *takeover {
	t.Helper()
	released := make(chan struct{})
	s := &takeover{release: sync.OnceFunc(func() { close(released) })}
	s.oldStatus.Store(http.StatusOK)
	s.newStatus.Store(http.StatusServiceUnavailable)

	health := func(status *atomic.Int64) string {
		return startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
			code := int(status.Load())
			if code == frozen {
				<-released
			}
			if code == noAnswer || code == frozen {
				_ = ctx.Conn().Close()
			}
			ctx.SetStatusCode(code)
		}}, nil)
	}
	oldAddr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		_, _ = io.WriteString(c, streamStarts[req.URL.Path])
		s.received.Store(true)
		<-released
		_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nold")
	})
	newAddr := startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) { ctx.SetBodyString("new") }}, nil)

	cfg := config()
	cfg.Checks.PrimaryPath = "/primary"
	cfg.Backends = []lb.Backend{
		{ID: "old", HTTP: oldAddr, Health: health(&s.oldStatus)},
		{ID: "new", HTTP: newAddr, Health: health(&s.newStatus)},
	}
	lb.Tune(&cfg).StrandedTimeout = time.Millisecond
	lb.Tune(&cfg).MaxBufferedBody = 1024
	for _, option := range options {
		option(&cfg)
	}
	s.testBalancer = startBalancer(t, cfg)
	t.Cleanup(s.release)
	s.waitForView(t, 1, "old")

	// A backend whose very first report claims the lead does not displace a healthy leader.
	eventually(t, "the follower's first check", func() bool { return strings.Contains(s.Status().Backends[1].Reason, "503") })
	return s
}

// replaceLeader waits until the old leader has a request, and then lets the new one take over.
func (s *takeover) replaceLeader(t *testing.T, oldStatus int64) {
	t.Helper()
	eventually(t, "the request to arrive", s.received.Load)
	s.oldStatus.Store(oldStatus)
	s.newStatus.Store(http.StatusOK)
	s.waitForView(t, 1, "new")
}

func checkUnknownOutcome(t *testing.T, status int, header http.Header) {
	t.Helper()
	if status != http.StatusGatewayTimeout {
		t.Errorf("write to a hung leader that was replaced: status = %d, want 504", status)
	}
	if got := header.Get("Dengine-Outcome"); got != "unknown" {
		t.Errorf("write to a hung leader that was replaced: Dengine-Outcome = %q, want unknown", got)
	}
}

func TestReadFailsOverWhenHungLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	s := startTakeover(t)
	pending := doAsync(client(t), "GET", s.url("/a"), "")
	s.replaceLeader(t, noAnswer)

	if got := await(t, pending).body; got != "new" {
		t.Errorf("the read was answered by %q, want the new leader", got)
	}
}

func TestWriteReturns504WhenHungLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	for name, status := range map[string]int64{"leader dies": noAnswer, "leader steps down and then dies": 503} {
		t.Run(name, func(t *testing.T) {
			s := startTakeover(t)
			pending := doAsync(client(t), "PUT", s.url("/a"), "x")
			s.replaceLeader(t, status)
			s.oldStatus.Store(noAnswer)

			resp := await(t, pending)
			checkUnknownOutcome(t, resp.status, resp.header)
		})
	}
}

func TestWriteLeavesFrozenLeaderAsSoonAsItIsReplaced(t *testing.T) {
	t.Parallel()
	s := startTakeover(t, func(cfg *lb.Config) {
		lb.Tune(cfg).StrandedTimeout = time.Hour
		cfg.BackendTimeout = time.Hour
		cfg.Checks.Timeout = time.Second
	})
	pending := doAsync(client(t), "PUT", s.url("/a"), "x")
	s.replaceLeader(t, frozen)

	resp := await(t, pending)
	checkUnknownOutcome(t, resp.status, resp.header)
}

func TestUploadReturns504WhenHungLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	s := startTakeover(t)
	conn := dial(t, s.Addr())
	write(t, conn, "PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: 300000\r\n\r\n"+strings.Repeat("x", 100_000))
	s.replaceLeader(t, noAnswer)

	resp := readResponse(t, bufio.NewReader(conn), "PUT")
	checkUnknownOutcome(t, resp.status, resp.header)
}

func TestWriteCompletesOnLeaderThatSteppedDown(t *testing.T) {
	t.Parallel()
	s := startTakeover(t)
	pending := doAsync(client(t), "PUT", s.url("/a"), "x")
	s.replaceLeader(t, http.StatusServiceUnavailable)

	// Waiting requests are checked at least once a second.
	select {
	case resp := <-pending:
		t.Fatalf("the write was aborted when the leader stepped down: %+v", resp)
	case <-time.After(time.Second):
	}

	s.release()
	if got := await(t, pending).body; got != "old" {
		t.Errorf("the write was answered by %q, want the old leader", got)
	}
}

func TestSupersededLeaderGetsNoReads(t *testing.T) {
	t.Parallel()
	s := startTakeover(t)
	s.release()
	s.newStatus.Store(http.StatusOK)
	eventually(t, "the new leader", func() bool { return s.Status().Leader == "new" })

	for range 4 {
		wantOK(t, do(t, client(t), "GET", s.url("/a"), ""), "new")
	}
	wantState(t, s.Status().Backends[0], "deposed", "new has superseded it")
}

// The backend's kernel keeps answering here, as it does if only the process is frozen.
func TestStreamIsClosedOnlyIfHungLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	for path := range streamStarts {
		t.Run(path[1:], func(t *testing.T) {
			t.Parallel()
			s := startTakeover(t)
			conn := dial(t, s.Addr())
			write(t, conn, "GET "+path+" HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			r := bufio.NewReader(conn)
			for line := ""; line != "\r\n"; {
				var err error
				if line, err = r.ReadString('\n'); err != nil {
					t.Fatal(err)
				}
			}
			closesWithin := func(d time.Duration) bool {
				_ = conn.SetReadDeadline(time.Now().Add(d))
				_, err := io.Copy(io.Discard, r)
				return !errors.Is(err, os.ErrDeadlineExceeded)
			}

			s.oldStatus.Store(noAnswer)
			s.waitForView(t, 0, "")
			wantEqual(t, "closed before another backend took over", closesWithin(500*time.Millisecond), false)

			s.oldStatus.Store(http.StatusOK)
			s.waitForView(t, 1, "old")
			s.replaceLeader(t, http.StatusServiceUnavailable)
			wantEqual(t, "closed after the leader stepped down", closesWithin(500*time.Millisecond), false)

			s.oldStatus.Store(noAnswer)
			wantEqual(t, "closed after the old leader hung", closesWithin(waitTimeout), true)
		})
	}
}

// The backend's silence alone ends nothing here, so only routing's verdict can.
func TestEventStreamOfOtherServiceEndsWhenItsBackendIsLost(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		method, standInPath string
		oldStatus           int64
		wantClosed          bool
	}{
		"a read on a frozen backend":            {"GET", "/quorum", frozen, true},
		"a write on a backend that is cut off":  {"POST", "/quorum", http.StatusInternalServerError, true},
		"a write on a leader that stepped down": {"POST", "", http.StatusServiceUnavailable, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startTakeover(t, func(cfg *lb.Config) {
				cfg.Checks.StandInPath, cfg.Checks.Timeout = tt.standInPath, time.Second
				lb.Tune(cfg).StrandedTimeout = time.Hour
			})
			conn := dial(t, s.Addr())
			write(t, conn, tt.method+" /sse HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n")
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()

			s.replaceLeader(t, tt.oldStatus)
			patience := 500 * time.Millisecond
			if tt.wantClosed {
				patience = waitTimeout
			}
			_ = conn.SetReadDeadline(time.Now().Add(patience))
			_, err = io.Copy(io.Discard, resp.Body)
			wantEqual(t, "closed", !errors.Is(err, os.ErrDeadlineExceeded), tt.wantClosed)
		})
	}
}
