package lb_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/sys/unix"
)

// startWithLogs is like startBalancer but also captures the balancer's log.
func startWithLogs(t *testing.T, cfg lb.Config) (*testBalancer, *observer.ObservedLogs) {
	t.Helper()
	core, logs := observer.New(zap.InfoLevel)
	b, err := lb.New(cfg, zap.New(core))
	if err != nil {
		t.Fatal(err)
	}
	return runBalancer(t, b), logs
}

// Both the log and /status explain why a backend is out of rotation.
func TestStatusAndLogExplainWhyBackendIsDown(t *testing.T) {
	t.Parallel()
	login := startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		ctx.Response.Header.Set("Location", "/login")
		ctx.SetStatusCode(302)
	}}, nil)
	closed := harness.FreePorts(t, 1)[0]
	cfg := serviceConfig(t, login)
	cfg.Backends = append(cfg.Backends, lb.Backend{HTTP: login, Health: login}, lb.Backend{HTTP: closed, Health: closed})[1:]
	cfg.Checks.PrimaryPath, cfg.Checks.ReplicaPath, cfg.Checks.Interval = "/health", "", 5*time.Millisecond
	bal, logs := startWithLogs(t, cfg)

	want := map[string]string{login: `/health returned 302 to "/login"`, closed: "connection refused"}
	eventually(t, "both backends to be checked", func() bool {
		return !slices.ContainsFunc(bal.Status().Backends, func(be lb.BackendStatus) bool { return be.State == "unchecked" })
	})
	since := bal.Status().Backends[0].Since
	checked := time.Now()
	eventually(t, "more health checks", func() bool { return time.Since(checked) > 20*cfg.Checks.Interval })

	for _, be := range bal.Status().Backends {
		wantState(t, be, "down", want[be.HTTP])
		lines := logs.FilterMessage("backend is out of rotation").FilterField(zap.String("http", be.HTTP)).All()
		if len(lines) != 1 || lines[0].ContextMap()["reason"] != be.Reason {
			t.Errorf("%s: logged %v, want one entry with reason %q", be.HTTP, lines, be.Reason)
		}
	}
	if got := bal.Status().Backends[0].Since; !got.Equal(since) || since.IsZero() {
		t.Errorf("backend's Since timestamp was %v and is now %v, want it non-zero and unchanged", since, got)
	}
}

// If the response headers are too large, the request is not retried and the error mentions the
// relevant flag.
func TestOversizedResponseHeadersAreRejected(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int64
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			if _, _, err := readRequest(r); err != nil {
				return
			}
			attempts.Add(1)
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nSet-Cookie: a="+strings.Repeat("x", 17_000)+"\r\nContent-Length: 0\r\n\r\n")
		}
	})

	cfg := serviceConfig(t, addr)
	cfg.Backends = append(cfg.Backends, lb.Backend{HTTP: strings.Replace(addr, "127.0.0.1", "localhost", 1), Health: alwaysPrimary(t)})
	bal, logs := startWithLogs(t, cfg)
	eventually(t, "both backends to be ready", func() bool { s := bal.Status(); return s.Backends[0].Ready && s.Backends[1].Ready })

	for i := range 5 {
		r := do(t, client(t), "GET", bal.url("/"), "")
		wantError(t, r, 502, "backend_header_too_large")
		wantBodyContains(t, r, "--max-header limit of 16384 bytes")
		if n := attempts.Load(); n != int64(i+1) {
			t.Errorf("the client sent %d requests but the backends received %d, want no retries", i+1, n)
		}
	}

	if n := logs.FilterMessage("requests are failing").Len(); n < 1 {
		t.Errorf("logged %d entries for 5 failed requests, want at least 1", n)
	}
}

// Balancer errors describe the cause and, if a limit was hit, mention the flag that controls it.
func TestErrorsExplainTheirCause(t *testing.T) {
	t.Parallel()
	respond := func(payload string) func(net.Conn) { return func(c net.Conn) { _, _ = io.WriteString(c, payload) } }
	for name, c := range map[string]struct {
		backend   func(net.Conn)
		configure func(*lb.Config)
		status    int
		want      string
	}{
		"closes": {func(net.Conn) {}, nil, 502, "closed the connection before its response was complete"},
		"resets": {func(c net.Conn) { _ = c.(*net.TCPConn).SetLinger(0) }, nil, 502, "reset the connection"},
		"truncated body": {
			respond("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nab"), nil,
			502, "closed the connection before its response was complete",
		},
		"not HTTP": {respond("SSH-2.0-OpenSSH_9\r\n\r\n"), nil, 502, "response is not valid HTTP/1.1: status line"},
		"too slow": {
			func(c net.Conn) { _, _ = c.Read(make([]byte, 1)) },
			func(cfg *lb.Config) { cfg.BackendTimeout = 300 * time.Millisecond },
			504, "did not respond within 300ms (--backend-timeout)",
		},
		"no connection": {
			nil, func(cfg *lb.Config) { cfg.HoldTimeout = 200 * time.Millisecond },
			503, "the limit is 200ms (--hold-timeout)",
		},
	} {
		for _, method := range []string{"GET", "POST"} {
			t.Run(name+" "+method, func(t *testing.T) {
				t.Parallel()
				addr := harness.FreePorts(t, 1)[0]
				if c.backend != nil {
					addr = rawBackend(t, func(conn net.Conn, r *bufio.Reader) {
						if _, _, err := readRequest(r); err == nil {
							c.backend(conn)
						}
					})
				}

				cfg := serviceConfig(t, addr)
				if c.configure != nil {
					c.configure(&cfg)
				}
				bal, logs := startWithLogs(t, cfg)
				bal.waitForView(t, 1, addr)

				r := do(t, client(t), method, bal.url("/"), "")
				if r.status != c.status || !strings.Contains(r.body, c.want) {
					t.Errorf("%s: got %d %s, want %d with %q", method, r.status, r.body, c.status, c.want)
				}
				payload := logs.FilterMessage("requests are failing").All()
				if len(payload) != 1 || !strings.Contains(fmt.Sprint(payload[0].ContextMap()["cause"]), c.want) {
					t.Errorf("logged %v, want one entry with cause %q", payload, c.want)
				}
			})
		}
	}
}

func TestBackendProblemsAreLoggedOnce(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.update(func(r *healthcheck.Report) {
		r.Members = []healthcheck.Member{{ID: "n1", HTTP: n.http, Health: n.health}, {ID: "n2", Health: "127.0.0.1:1"}}
	})
	cfg := config(n)
	cfg.Backends[0].HTTP = rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, _, err := readRequest(r); err == nil {
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\nab")
		}
	})

	cfg.AccessLog = filepath.Join(t.TempDir(), "access")
	bal, logs := startWithLogs(t, cfg)
	bal.waitForView(t, 1, "n1")

	if _, err := tryDo(client(t), "GET", bal.url("/"), ""); err == nil {
		t.Error("reading a truncated response succeeded, want an error")
	}
	const reason = "the backend closed the connection before its response was complete"
	eventually(t, "the truncated response to be logged", func() bool {
		access, err := os.ReadFile(cfg.AccessLog)
		return err == nil && strings.Contains(string(access), "broken: "+reason)
	})
	if lines := logs.FilterField(zap.String("cause", reason)).Len(); lines != 1 {
		t.Errorf("the truncated response was logged %d times, want once", lines)
	}

	n.update(func(*healthcheck.Report) {}) // an identical report must not be logged again
	eventually(t, "the member to be logged", func() bool { return logs.FilterField(zap.String("member", "n2")).Len() > 0 })
	if lines := logs.FilterField(zap.String("member", "n2")).Len(); lines != 1 {
		t.Errorf("the missing address of member n2 was logged %d times, want once", lines)
	}
}

// A backend aborts its response when the request is aborted, so both sides fail. The log should
// blame the one that failed first. The exact wording depends on whether the balancer first notices
// the incomplete request or the closed connection.
func TestLogSaysWhetherClientOrBackendBrokeStream(t *testing.T) {
	t.Parallel()
	for reason, clientFirst := range map[string]bool{"the client ": true, "the backend ": false} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			n := startNode(t, "n1")
			n.becomeLeader(1)
			cfg := config(n)
			started := make(chan struct{})
			cfg.Backends[0].HTTP = rawBackend(t, func(c net.Conn, r *bufio.Reader) {
				request, err := http.ReadRequest(r)
				if err != nil || request.URL.Path != "/echo" {
					return
				}
				_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n")
				<-started
				if clientFirst {
					_, _ = io.Copy(io.Discard, request.Body)
				}
			})

			cfg.AccessLog = filepath.Join(t.TempDir(), "access")
			bal, logs := startWithLogs(t, cfg)
			bal.waitForView(t, 1, "n1")

			c, err := net.Dial("tcp", strings.TrimPrefix(bal.url(""), "http://"))
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(time.Minute))
			_, _ = io.WriteString(c, "POST /echo HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n")
			_, err = http.ReadResponse(bufio.NewReader(c), nil)
			close(started)
			if err != nil {
				t.Fatal(err)
			}

			if clientFirst {
				_ = c.Close()
			}

			var access []byte
			eventually(t, "the request to be logged", func() bool {
				access, _ = os.ReadFile(cfg.AccessLog)
				return strings.Contains(string(access), "broken: ")
			})
			if !strings.Contains(string(access), "broken: "+reason) {
				t.Errorf("access log = %s, want cause %q", access, reason)
			}
			if logged := logs.FilterField(zap.String("code", "response_incomplete")).Len() > 0; logged == clientFirst {
				t.Errorf("response_incomplete error logged = %v, want %v", logged, !clientFirst)
			}
		})
	}
}

// A firewall may let health checks through but drop connections to the HTTP port. Reads should then
// avoid that backend, and write errors should identify the unreachable leader.
func TestUnreachableBackendIsAvoidedAndReported(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	cfg := config(dc.nodes...)
	lb.Tune(&cfg).Discover, cfg.ConnectTimeout, cfg.HoldTimeout = false, 50*time.Millisecond, time.Second
	cfg.Backends[0].HTTP, cfg.Backends[1].HTTP = blackholePort(t), blackholePort(t)
	bal := startBalancer(t, cfg)
	bal.waitForView(t, len(dc.nodes), "n1")

	c := client(t)
	eventually(t, "reads to avoid n2", func() bool {
		do(t, c, "GET", bal.url("/kv/a"), "")
		state := bal.Status().Backends[1].State
		return state == "hangs" || state == "down" // "down" once the port check has also timed out
	})

	resp := do(t, c, "PUT", bal.url("/kv/a"), "x")
	wantCode(t, resp, "no_leader")
	wantBodyContains(t, resp, "leader n1 at "+cfg.Backends[0].HTTP)
}

// blackholePort returns an address on which dials hang because the accept queue is full.
func blackholePort(t testing.TB) string {
	t.Helper()
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	// Calling listen again shrinks the accept queue.
	raw, err := ln.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	_ = raw.Control(func(fd uintptr) { err = unix.Listen(int(fd), 0) })
	if err != nil {
		t.Fatal(err)
	}

	addr := ln.Addr().String()
	dial(t, addr) // no timeout here, since a busy machine could hit it while the queue is still empty
	for {
		c, err := net.DialTimeout("tcp", addr, 50*time.Millisecond)
		if err != nil {
			return addr
		}
		t.Cleanup(func() { c.Close() })
	}
}

// With a custom primary path, the balancer cannot tell at startup that the backends are dengine
// nodes. It has to report the mistake once it has checked them.
func TestStatusSuggestsRemovingFlagThatBreaksHealthChecks(t *testing.T) {
	t.Parallel()
	cfg := config(startNodes(t)...)
	cfg.Checks.PrimaryPath = "/leader"
	bal := startBalancer(t, cfg)
	eventually(t, "the advice to remove --primary-path", func() bool {
		return strings.Contains(bal.Status().Backends[0].Reason, "remove --primary-path")
	})
}

// The balancer learns only from its health checks that the nodes don't require tokens.
func TestUnprotectedClientPortIsLoggedOnce(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	nodes[0].becomeLeader(1)
	cfg := config(nodes...)
	cfg.Listen = ":0"
	bal, logs := startWithLogs(t, cfg)
	warnings := func() int { return logs.FilterMessageSnippet("do not need a token at listen").Len() }

	eventually(t, "a warning", func() bool { return warnings() > 0 })
	nodes[1].becomeLeader(2)
	eventually(t, "a new leader", func() bool { return bal.Status().Leader == "n2" })
	bal.stop()
	wantEqual(t, "number of warnings", warnings(), 1)
}
