package lb_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// injectRandomFaults makes the nodes randomly delay or reject writes, and drop connections before
// or after executing them. Reads echo their path, and are occasionally dropped, delayed or padded
// to a large size.
func (dc *dedupCluster) injectRandomFaults(randN func(int) int) {
	slow := func() { time.Sleep(time.Duration(randN(30)) * time.Millisecond) }
	for _, n := range dc.nodes {
		dc.setFault(n, fault{
			before: func(ctx *fasthttp.RequestCtx) bool {
				switch randN(300) {
				case 0:
					return hangUp(ctx)
				case 1:
					slow()
				case 2:
					writeError(ctx, 503, "overloaded", "not-applied")
					return true
				}
				return false
			},
			after: func(ctx *fasthttp.RequestCtx) bool { return randN(300) == 0 && hangUp(ctx) },
		})

		n.setHandler(func(ctx *fasthttp.RequestCtx) {
			if !ctx.IsGet() {
				dc.serve(n, ctx)
				return
			}

			padding := ""
			switch randN(400) {
			case 0:
				_ = hangUp(ctx)
				return
			case 1:
				slow()
			case 2:
				padding = strings.Repeat(" ", 70000)
			}
			ctx.SetBodyString(string(ctx.Path()) + padding)
		})
	}
}

// A stressClient sends a mix of single and pipelined requests and verifies the responses. It
// sometimes disconnects without reading them.
type stressClient struct {
	t          *testing.T
	addr       string
	id         int
	rng        *rand.Rand
	sent       int
	notApplied []string // paths of writes that were reported as not-applied
}

// runConn sends a random number of requests on a new connection, stopping early if done is closed.
func (s *stressClient) runConn(done <-chan struct{}) {
	c, err := net.Dial("tcp", s.addr)
	if err != nil {
		s.t.Error(err)
		return
	}
	defer c.Close()

	r := bufio.NewReader(c)
	for range 1 + s.rng.IntN(200) {
		if err := c.SetDeadline(time.Now().Add(waitTimeout)); err != nil {
			s.t.Error(err)
		}
		select {
		case <-done:
			return
		default:
		}

		var all strings.Builder
		var requests []*http.Request
		for range 1 + s.rng.IntN(4)*s.rng.IntN(2) {
			s.sent++
			path := fmt.Sprintf("/kv/c%d-%d", s.id, s.sent)
			method, body := http.MethodGet, ""
			if s.rng.IntN(2) == 0 {
				method, body = http.MethodPut, "Content-Length: 300\r\n\r\n"+strings.Repeat("x", 300)
			}
			fmt.Fprintf(&all, "%s %s HTTP/1.1\r\nHost: x\r\n%s", method, path, body)
			if body == "" {
				all.WriteString("\r\n")
			}
			req, err := http.NewRequest(method, path, nil)
			if err != nil {
				s.t.Error(err)
			}
			requests = append(requests, req)
		}

		_, _ = io.WriteString(c, all.String())
		if s.rng.IntN(40) == 0 { // disconnect without reading the responses
			if s.rng.IntN(2) == 0 {
				_ = c.(*net.TCPConn).SetLinger(0)
			}
			return
		}
		for _, req := range requests {
			if !s.checkResponse(r, req) {
				return
			}
		}
	}
}

// checkResponse reads and verifies the response to req. It reports whether the connection is still
// usable.
func (s *stressClient) checkResponse(r *bufio.Reader, req *http.Request) bool {
	resp, err := http.ReadResponse(r, req)
	if err != nil {
		s.t.Errorf("%s %s: %v", req.Method, req.URL, err)
		return false
	}

	body, err := io.ReadAll(resp.Body)
	switch outcome := resp.Header.Get("Dengine-Outcome"); {
	case err != nil: // a large response was truncated
		return false
	case resp.StatusCode == http.StatusOK && strings.TrimRight(string(body), " ") != req.URL.Path:
		s.t.Errorf("%s %s: body = %.80q, want the request's path", req.Method, req.URL, body)
	case resp.StatusCode != http.StatusOK && outcome == "not-applied":
		s.notApplied = append(s.notApplied, req.URL.Path)
	case resp.StatusCode != http.StatusOK && req.Method == http.MethodPut && outcome != "unknown":
		s.t.Errorf("%s %s: got %d %s without a Dengine-Outcome header", req.Method, req.URL, resp.StatusCode, body)
	}
	if n := resp.Header.Get("Dengine-Sequence"); n != "" {
		s.t.Errorf("%s %s: sequence number %s leaked to the client", req.Method, req.URL, n)
	}
	return !resp.Close
}

// Under many simultaneous faults, each client must receive the responses to its own requests, no
// write may be executed twice, and no executed write may be reported as not-applied. Afterwards, no
// connections, sequence numbers or in-flight counts may have leaked.
func TestInvariantsHoldUnderRandomFaults(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(1, 2))
	randN := func(n int) int { mu.Lock(); defer mu.Unlock(); return rng.IntN(n) }
	dc.injectRandomFaults(randN)
	cfg := config(dc.nodes...)
	bal := dc.startBalancer(t, cfg)

	done := make(chan struct{})
	stop := sync.OnceFunc(func() { close(done) })
	t.Cleanup(stop)
	var clients sync.WaitGroup
	all := make([]*stressClient, 16)
	for i := range all {
		s := &stressClient{t: t, addr: bal.Addr(), id: i, rng: rand.New(rand.NewPCG(uint64(i), 3))}
		all[i] = s
		clients.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
					s.runConn(done)
				}
			}
		})
	}

	executed := func() (n int) { dc.withLock(func() { n = len(dc.executed) }); return n }
	for round := range repetitions(12) {
		before := executed()
		eventually(t, "more writes", func() bool { return executed() >= before+300 })
		switch round % 4 {
		case 0:
			dc.elect(dc.nodes[randN(3)], uint64(3+round))
		case 1:
			cfg.BackendConns, cfg.Limits.HeaderBytes = []int{4, 8, 1024}[randN(3)], []int{4096, 16 << 10}[randN(2)]
			lb.Tune(&cfg).MuxThreshold = randN(3)
			if err := bal.Reload(sameListeners(bal, cfg)); err != nil {
				t.Error(err)
			}
		case 2:
			dc.withLock(func() {
				for id := range dc.sessions {
					delete(dc.sessions, id)
				}
			})
		}
	}

	stop()
	clients.Wait()

	dc.checkNoDuplicates(t)
	for _, s := range all {
		for _, path := range s.notApplied {
			dc.withLock(func() {
				if dc.executed[path] > 0 {
					t.Errorf("the write to %s was executed, but the client was told that it was not applied", path)
				}
			})
		}
	}

	eventually(t, "all connections and sequence numbers to be released", func() bool {
		s := bal.Status()
		return s.Requests.InFlight == 0 && s.Session.InFlight == 0 && s.Clients.Open == 0 && len(bal.Audit()) == 0
	})
	wantAtLeast(t, "multiplexed writes", bal.MuxedWrites(), 1)
	wantAtLeast(t, "multiplexed reads", bal.MuxedReads(), 1)
}

// A muxed write stuck on a hung leader must not block shutdown once its client has received an
// error or disconnected.
func TestHungMultiplexedWriteDoesNotBlockShutdown(t *testing.T) {
	t.Parallel()
	for name, disconnect := range map[string]bool{"write timed out": false, "client disconnected": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dc := startDedupCluster(t)
			arrived, release := make(chan struct{}, 100), make(chan struct{})
			defer close(release)
			dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
				if string(ctx.Path()) == "/kv/hang" {
					arrived <- struct{}{}
					<-release
				}
				return false
			}})

			cfg := config(dc.nodes...)
			lb.AlwaysMux(&cfg)
			cfg.DrainTimeout = 10 * time.Millisecond
			if !disconnect {
				cfg.BackendTimeout, cfg.HoldTimeout, cfg.DrainTimeout = 5*time.Second, 5*time.Second, waitTimeout/2
			}
			bal := dc.startBalancer(t, cfg)

			c := dial(t, bal.Addr())
			eventually(t, "the multiplexed connections to open", bal.HasMuxes)
			write(t, c, "PUT /kv/hang HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
			<-arrived
			if disconnect {
				_ = c.(*net.TCPConn).SetLinger(0)
				_ = c.Close()
			} else if resp := readResponse(t, bufio.NewReader(c), http.MethodPut); resp.header.Get("Dengine-Outcome") != "unknown" {
				t.Errorf("write to a hung leader: got %+v, want outcome unknown", resp)
			}

			bal.stop()
			select {
			case <-bal.done:
			case <-time.After(waitTimeout):
				t.Fatal("timed out waiting for Run to return")
			}
			if bal.err != nil && !(disconnect && errors.Is(bal.err, lb.ErrDrain)) {
				t.Errorf("Run() = %v, want nil (ErrDrain is allowed if the client disconnected)", bal.err)
			}
		})
	}
}
