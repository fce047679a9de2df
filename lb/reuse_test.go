package lb_test

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// withAndWithoutTLS runs test twice, once in plaintext and once with TLS. The test calls start to
// put a balancer in front of a raw backend handler. TLS applies both to backend connections and to
// those opened with testBalancer.connect.
func withAndWithoutTLS(t *testing.T, test func(t *testing.T, start func(serve func(net.Conn, *bufio.Reader)) *testBalancer)) {
	for _, useTLS := range []bool{false, true} {
		t.Run(fmt.Sprint("TLS=", useTLS), func(t *testing.T) {
			t.Parallel()
			dir, serverTLS := issueCerts(t)
			test(t, func(serve func(net.Conn, *bufio.Reader)) *testBalancer {
				addr := tcpBackend(t, func(c net.Conn, r *bufio.Reader) {
					if useTLS {
						c = tls.Server(c, serverTLS("n1"))
						r = bufio.NewReader(c)
					}
					if _, err := r.Peek(1); err == nil { // the port check sends nothing
						serve(c, r)
					}
				})

				cfg := serviceConfig(t, addr)
				if useTLS {
					cfg.Backends = []lb.Backend{{HTTP: "https://" + addr, Health: cfg.Backends[0].Health}}
					cfg.Certs = filepath.Join(dir, "lb")
					cfg.TLS = "both"
				}

				bal := startBalancer(t, cfg)
				if useTLS {
					ca, err := certs.Open(dir, certs.Other, time.Now, zap.NewNop())
					if err != nil {
						t.Fatal(err)
					}
					bal.clientTLS = ca.HostClient("localhost")
				}
				eventually(t, "the backend to be ready", func() bool { return bal.Status().Backends[0].Ready })
				return bal
			})
		})
	}
}

const homePage = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nhome"

// A connection must not be reused after the backend has sent unsolicited data. Otherwise, the next
// client would receive that data as its response, or a 502.
func TestConnectionWithUnreadDataIsNotReused(t *testing.T) {
	t.Parallel()
	const forged = "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nforged"
	const headers = "HTTP/1.1 200 OK\r\nContent-Length: 44\r\n\r\n"
	for name, misbehave := range map[string]func(c net.Conn, responded <-chan struct{}){
		"body sent with the headers": func(c net.Conn, _ <-chan struct{}) {
			_, _ = io.WriteString(c, headers+forged)
		},
		"body in a separate write": func(c net.Conn, _ <-chan struct{}) {
			_, _ = io.WriteString(c, headers)
			_, _ = io.WriteString(c, forged)
		},
		"body on an idle connection": func(c net.Conn, responded <-chan struct{}) {
			_, _ = io.WriteString(c, headers)
			<-responded
			_, _ = io.WriteString(c, forged)
			harness.WaitForDelivery(t, c)
		},
		"half-close or TLS close_notify": func(c net.Conn, responded <-chan struct{}) {
			_, _ = io.WriteString(c, headers)
			<-responded
			_ = c.(interface{ CloseWrite() error }).CloseWrite()
			harness.WaitForDelivery(t, c)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
				responded := make(chan struct{})
				misbehaved := make(chan struct{})
				bal := start(func(c net.Conn, r *bufio.Reader) {
					for {
						req, _, err := readRequest(r)
						if err != nil {
							return
						}
						if req.URL.Path != "/file" {
							_, _ = io.WriteString(c, homePage)
							continue
						}
						misbehave(c, responded)
						close(misbehaved)
					}
				})

				do(t, client(t), "HEAD", bal.url("/file"), "")
				close(responded)
				<-misbehaved

				if r := do(t, client(t), "POST", bal.url("/"), ""); r.body != "home" {
					t.Errorf("the next client received %d %q, want the home page", r.status, r.body)
				}
			})
		})
	}
}

// Schemes such as NTLM authenticate the whole connection, so reusing it would let the next client
// inherit the login. Per-request authentication does not prevent reuse.
func TestAuthenticatedConnectionIsNotReused(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
		bal := start(func(c net.Conn, r *bufio.Reader) {
			user := "none"
			for {
				req, _, err := readRequest(r)
				if err != nil {
					return
				}

				headers := "HTTP/1.1 200 OK\r\n" + cmp.Or(req.Header.Get("Respond-With"), "A: b")
				if req.URL.Path == "/visit" {
					fmt.Fprintf(c, "%s\r\nContent-Length: %d\r\n\r\n%s", headers, len(user), user)
					continue
				}
				user = req.URL.Path
				if user == "/short" {
					fmt.Fprintf(c, "%s\r\nContent-Length: 0\r\n\r\n", headers)
				} else {
					fmt.Fprintf(c, "%s\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", headers)
				}
			}
		})

		c := client(t)
		c.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) { return bal.connect(t), nil }

		for _, login := range [][]string{
			{"Authorization", "NTLM abc"},
			{"Authorization", "negotiate abc"},
			{"Authorization", "Kerberos abc"},
			{"Authorization", "Basic abc", "Authorization", "Nego2 abc"},
			{"Respond-With", `WWW-Authenticate: Basic realm="a", NTLM abc`},
			{"Respond-With", "Persistent-Auth: true"},
		} {
			for _, path := range []string{"/short", "/streamed"} {
				do(t, c, "GET", bal.url(path), "", login...)
				if got := do(t, c, "GET", bal.url("/visit"), "").body; got != "none" {
					t.Fatalf("after a login with header %q, the next request reused the authenticated connection of %s", login, got)
				}
			}
		}

		do(t, c, "GET", bal.url("/short"), "", "Authorization", "Bearer NTLM")
		if got := do(t, c, "GET", bal.url("/visit"), "").body; got != "/short" {
			t.Errorf("request used the connection labelled %q, want it to reuse the one that carried a bearer token (/short)", got)
		}
	})
}

// Some servers, such as Python's http.server, parse a body as the next request if the handler does
// not read it. The response to that smuggled request must not reach the next client.
func TestConnectionIsNotReusedAfterUnexpectedRequestBody(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
		bal := start(func(c net.Conn, r *bufio.Reader) {
			for {
				req, err := http.ReadRequest(r) // the body is never read
				if err != nil {
					return
				}
				if req.URL.Path == "/hidden" {
					_, _ = r.Peek(1) // delay the response until the next request arrives
				}
				fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nPath: %s\r\nContent-Length: 0\r\n\r\n", req.URL.Path)
			}
		})

		const hidden = "GET /hidden HTTP/1.1\r\nHost: a\r\n\r\n"
		c := client(t)
		c.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) { return bal.connect(t), nil }
		for _, method := range []string{"GET", "HEAD", "DELETE", "OPTIONS"} {
			do(t, c, method, bal.url("/"), hidden)
			if got := do(t, c, "GET", bal.url("/visit"), "").header.Get("Path"); got != "/visit" {
				t.Fatalf("after %s with a body, GET /visit received the response for %s", method, got)
			}
		}
	})
}

// carelessBackend never reads a request's body. Its response has the status that the path asks for, and
// quotes the request line, as error pages do.
type carelessBackend struct{ opened, closed atomic.Int64 }

func (b *carelessBackend) serve(c net.Conn, r *bufio.Reader) {
	b.opened.Add(1)
	defer b.closed.Add(1)
	for {
		line, err := r.ReadString('\n')
		for header := line; err == nil && header != "\r\n"; {
			header, err = r.ReadString('\n')
		}
		if err != nil {
			return
		}

		before, path, _ := strings.Cut(line, " /")
		if strings.HasPrefix(path, "200?streamed") {
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
			continue
		}
		fmt.Fprintf(c, "HTTP/1.1 %.3s Status\r\nContent-Length: %d\r\n\r\n%s", path, len(before), before)
	}
}

func TestUnreadBodyDoesNotReachAnotherClient(t *testing.T) {
	t.Parallel()
	for _, limit := range []int{1, 100} { // with one connection, the visitor needs the other client's slot
		cfg := serviceConfig(t, rawBackend(t, new(carelessBackend).serve))
		cfg.BackendConns = limit
		bal := startBalancer(t, cfg)

		for _, path := range []string{"/403", "/200", "/200?streamed"} {
			for _, method := range []string{"GET", "POST"} {
				do(t, client(t), "POST", bal.url(path), "password")
				wantOK(t, do(t, client(t), method, bal.url("/200"), ""), method)
			}
		}
	}
}

// One client connection carries all the users of a proxy.
func TestUnreadBodyDoesNotReachAnotherUserOfProxy(t *testing.T) {
	t.Parallel()
	refusals := []string{"/302", "/403", "/500"}
	all := append([]string{"/200", "/200?streamed"}, refusals...)
	for name, tc := range map[string]struct {
		trusted []netip.Prefix
		header  []string
		paths   []string
	}{
		"unrecognised":    {paths: refusals},
		"trusted":         {trusted: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, paths: all},
		"X-Forwarded-For": {header: []string{"X-Forwarded-For", "192.0.2.1"}, paths: all},
		"Forwarded":       {header: []string{"Forwarded", "for=192.0.2.1"}, paths: all},
		"Via":             {header: []string{"Via", "1.1 cache"}, paths: all},
		"X-Real-IP":       {header: []string{"X-Real-IP", "192.0.2.1"}, paths: all},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := serviceConfig(t, rawBackend(t, new(carelessBackend).serve))
			cfg.TrustedProxies = tc.trusted
			bal := startBalancer(t, cfg)

			proxy := client(t)
			proxy.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
			for _, path := range tc.paths {
				do(t, proxy, "POST", bal.url(path), "password", tc.header...)
				wantOK(t, do(t, proxy, "GET", bal.url("/200"), "", tc.header...), "GET")
			}
		})
	}
}

func TestProxyKeepsConnectionsThatCarriedNoBody(t *testing.T) {
	t.Parallel()
	var backend carelessBackend
	bal := startBalancer(t, serviceConfig(t, rawBackend(t, backend.serve)))

	proxy := client(t)
	for _, method := range []string{"GET", "POST", "GET"} {
		wantStatus(t, do(t, proxy, method, bal.url("/404"), "", "Via", "1.1 cache"), http.StatusNotFound)
	}
	wantEqual(t, "backend connections", backend.opened.Load(), 1)
}

func TestPrivateConnectionLastsAsLongAsItsClient(t *testing.T) {
	t.Parallel()
	var backend carelessBackend
	bal := startBalancer(t, serviceConfig(t, rawBackend(t, backend.serve)))

	conn := dial(t, bal.Addr())
	r := bufio.NewReader(conn)
	for range 5 {
		write(t, conn, "POST /201 HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na")
		wantStatus(t, readResponse(t, r, "POST"), http.StatusCreated)
	}
	wantEqual(t, "backend connections", backend.opened.Load(), 1)

	_ = conn.Close()
	eventually(t, "the backend connection to close", func() bool { return backend.closed.Load() == 1 })
}

func TestDefaultsKeepConnectionOfClientThatPausesForASecond(t *testing.T) {
	t.Parallel()
	safe := lb.Tune(new(lb.DefaultConfig())).SafeIdleTime
	if safe <= time.Second || safe >= 2*time.Second {
		t.Errorf("an idle connection is reused for %v, want more than a second, but less than gunicorn's timeout of 2 s", safe)
	}
}

func TestIdleClientsDoNotUseUpBackendsWorkers(t *testing.T) {
	t.Parallel()
	var worker sync.Mutex
	cfg := serviceConfig(t, rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		worker.Lock()
		defer worker.Unlock()
		for _, _, err := readRequest(r); err == nil; _, _, err = readRequest(r) {
			_, _ = io.WriteString(c, homePage)
		}
	}))
	lb.Tune(&cfg).SafeIdleTime = time.Millisecond
	lb.Tune(&cfg).BackendIdleTimeout = time.Hour
	bal := startBalancer(t, cfg)

	for range 3 {
		wantOK(t, do(t, client(t), "POST", bal.url("/"), "a"), "home")
	}
}

// The backend's idle timeout expires just as each connection's second request arrives.
func TestUnrepeatableRequestAvoidsConnectionThatMayBeClosing(t *testing.T) {
	t.Parallel()
	cfg := serviceConfig(t, rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, _, err := readRequest(r); err == nil {
			_, _ = io.WriteString(c, homePage)
			_, _ = r.Peek(1)
		}
	}))
	lb.Tune(&cfg).SafeIdleTime = time.Nanosecond
	lb.Tune(&cfg).MaxBufferedBody = 10
	cfg.ReadPaths = []string{"POST /search"}
	bal := startBalancer(t, cfg)

	c := client(t)
	wantOK(t, do(t, c, "GET", bal.url("/"), ""), "home")
	wantOK(t, do(t, c, "POST", bal.url("/"), ""), "home")
	wantOK(t, do(t, c, "POST", bal.url("/"), "a"), "home")
	wantOK(t, do(t, c, "POST", bal.url("/"), "a"), "home")
	wantOK(t, do(t, c, "POST", bal.url("/search"), "too large to be buffered"), "home")
}

func TestAnnouncedIdleTimeoutOverridesAssumedOne(t *testing.T) {
	t.Parallel()
	var opened atomic.Int64
	cfg := serviceConfig(t, rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		opened.Add(1)
		for _, _, err := readRequest(r); err == nil; _, _, err = readRequest(r) {
			_, _ = io.WriteString(c, "HTTP/1.1 204 No Content\r\nKeep-Alive: timeout=600\r\n\r\n")
		}
	}))
	lb.Tune(&cfg).SafeIdleTime = time.Nanosecond
	bal := startBalancer(t, cfg)

	c := client(t)
	for range 3 {
		wantStatus(t, do(t, c, "POST", bal.url("/"), "a"), http.StatusNoContent)
	}
	wantEqual(t, "backend connections", opened.Load(), 1)
}

// The backend rejects an upload without reading it or closing the connection. The client should
// receive the rejection immediately rather than after the backend timeout.
func TestUploadRejectionIsRelayedImmediately(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
		bal := start(func(c net.Conn, r *bufio.Reader) {
			if _, err := http.ReadRequest(r); err == nil {
				_, _ = io.WriteString(c, "HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno")
				<-t.Context().Done()
			}
		})

		const size = 64 << 20 // too large for the socket buffers of both connections
		c := bal.connect(t)
		write(t, c, fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", size))
		go func() {
			part := strings.Repeat("x", 1<<20)
			for range size / len(part) {
				if _, err := io.WriteString(c, part); err != nil {
					return
				}
			}
		}()

		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || resp.StatusCode != 403 {
			t.Errorf("response to the rejected upload = %+v, %v; want status 403", resp, err)
		}
	})
}
