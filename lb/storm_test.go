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
func (k *keepers) storm(roll func(int) int) {
	slow := func() { time.Sleep(time.Duration(roll(30)) * time.Millisecond) }
	for _, n := range k.nodes {
		k.fail(n, fault{
			before: func(ctx *fasthttp.RequestCtx) bool {
				switch roll(300) {
				case 0:
					return hangUp(ctx)
				case 1:
					slow()
				case 2:
					problem(ctx, 503, "overloaded", "not-applied")
					return true
				}
				return false
			},
			after: func(ctx *fasthttp.RequestCtx) bool { return roll(300) == 0 && hangUp(ctx) },
		})

		n.answer(func(ctx *fasthttp.RequestCtx) {
			if !ctx.IsGet() {
				k.serve(n, ctx)
				return
			}

			long := ""
			switch roll(400) {
			case 0:
				_ = hangUp(ctx)
				return
			case 1:
				slow()
			case 2:
				long = strings.Repeat(" ", 70000)
			}
			ctx.SetBodyString(string(ctx.Path()) + long)
		})
	}
}

// A stressClient sends a mix of single and pipelined requests and verifies the responses. It
// sometimes disconnects without reading them.
type stormClient struct {
	t       *testing.T
	addr    string
	id      int
	dice    *rand.Rand
	sent    int
	refused []string // paths of writes that were reported as not-applied
}

// runConn sends a random number of requests on a new connection, stopping early if done is closed.
func (s *stormClient) connection(over <-chan struct{}) {
	c, err := net.Dial("tcp", s.addr)
	if err != nil {
		s.t.Error(err)
		return
	}
	defer c.Close()

	r := bufio.NewReader(c)
	for range 1 + s.dice.IntN(200) {
		if err := c.SetDeadline(time.Now().Add(deadline)); err != nil {
			s.t.Error(err)
		}
		select {
		case <-over:
			return
		default:
		}

		var all strings.Builder
		var asked []*http.Request
		for range 1 + s.dice.IntN(4)*s.dice.IntN(2) {
			s.sent++
			path := fmt.Sprintf("/kv/c%d-%d", s.id, s.sent)
			method, body := http.MethodGet, ""
			if s.dice.IntN(2) == 0 {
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
			asked = append(asked, req)
		}

		_, _ = io.WriteString(c, all.String())
		if s.dice.IntN(40) == 0 { // disconnect without reading the responses
			if s.dice.IntN(2) == 0 {
				_ = c.(*net.TCPConn).SetLinger(0)
			}
			return
		}
		for _, req := range asked {
			if !s.answered(r, req) {
				return
			}
		}
	}
}

// checkResponse reads and verifies the response to req. It reports whether the connection is still
// usable.
func (s *stormClient) answered(r *bufio.Reader, req *http.Request) bool {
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
		s.t.Errorf("%s %s got %.80q, want its own path", req.Method, req.URL, body)
	case resp.StatusCode != http.StatusOK && outcome == "not-applied":
		s.refused = append(s.refused, req.URL.Path)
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
func TestEverythingGoesWrongAtOnce(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	var mu sync.Mutex
	dice := rand.New(rand.NewPCG(1, 2))
	roll := func(n int) int { mu.Lock(); defer mu.Unlock(); return dice.IntN(n) }
	k.storm(roll)
	cfg := config(k.nodes...)
	p := k.start(t, cfg)

	over := make(chan struct{})
	stop := sync.OnceFunc(func() { close(over) })
	t.Cleanup(stop)
	var clients sync.WaitGroup
	all := make([]*stormClient, 16)
	for i := range all {
		s := &stormClient{t: t, addr: p.Addr(), id: i, dice: rand.New(rand.NewPCG(uint64(i), 3))}
		all[i] = s
		clients.Go(func() {
			for {
				select {
				case <-over:
					return
				default:
					s.connection(over)
				}
			}
		})
	}

	executed := func() (n int) { k.locked(func() { n = len(k.executed) }); return n }
	for round := range repetitions(12) {
		before := executed()
		eventually(t, "more writes", func() bool { return executed() >= before+300 })
		switch round % 4 {
		case 0:
			k.elect(k.nodes[roll(3)], uint64(3+round))
		case 1:
			cfg.BackendConns, cfg.Limits.HeaderBytes = []int{4, 8, 1024}[roll(3)], []int{4096, 16 << 10}[roll(2)]
			lb.Tune(&cfg).MuxFrom = roll(3)
			if err := p.Reload(sameListeners(p, cfg)); err != nil {
				t.Error(err)
			}
		case 2:
			k.locked(func() {
				for id := range k.sessions {
					delete(k.sessions, id)
				}
			})
		}
	}

	stop()
	clients.Wait()

	k.all(t)
	for _, s := range all {
		for _, path := range s.refused {
			k.locked(func() {
				if k.executed[path] > 0 {
					t.Errorf("%s was executed, but its outcome was not-applied", path)
				}
			})
		}
	}

	eventually(t, "all connections and sequence numbers to be released", func() bool {
		s := p.Status()
		return s.Requests.InFlight == 0 && s.Session.InFlight == 0 && s.Clients.Open == 0 && len(p.Audit()) == 0
	})
	wantAtLeast(t, "muxed writes", p.Muxed(), 1)
	wantAtLeast(t, "muxed reads", p.MuxedReads(), 1)
}

// A muxed write stuck on a hung leader must not block shutdown once its client has received an
// error or disconnected.
func TestRunEndsDespiteAHungMux(t *testing.T) {
	t.Parallel()
	for name, leaves := range map[string]bool{"write timed out": false, "client disconnected": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			came, release := make(chan struct{}, 100), make(chan struct{})
			defer close(release)
			k.fail(k.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
				if string(ctx.Path()) == "/kv/hang" {
					came <- struct{}{}
					<-release
				}
				return false
			}})

			cfg := config(k.nodes...)
			lb.AlwaysMux(&cfg)
			cfg.DrainTimeout = 10 * time.Millisecond
			if !leaves {
				cfg.BackendTimeout, cfg.HoldTimeout, cfg.DrainTimeout = 5*time.Second, 5*time.Second, deadline/2
			}
			p := k.start(t, cfg)

			c := dial(t, p.Addr())
			eventually(t, "the muxes to open", p.HasMuxes)
			write(t, c, "PUT /kv/hang HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
			<-came
			if leaves {
				_ = c.(*net.TCPConn).SetLinger(0)
				_ = c.Close()
			} else if a := readResponse(t, bufio.NewReader(c), http.MethodPut); a.header.Get("Dengine-Outcome") != "unknown" {
				t.Errorf("hung write: got %+v, want outcome unknown", a)
			}

			p.stop()
			select {
			case <-p.done:
			case <-time.After(deadline):
				t.Fatal("timed out waiting for Run to return")
			}
			if p.err != nil && !(leaves && errors.Is(p.err, lb.ErrDrain)) {
				t.Errorf("Run() = %v, want no error, or ErrDrain if the client disconnected", p.err)
			}
		})
	}
}
