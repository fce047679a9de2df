package lb_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
)

const (
	chunkedPost = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
	chunkedOK   = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
)

// connect opens a client's connection, with TLS if the balancer accepts that.
func (p *proxy) connect(t *testing.T) net.Conn {
	t.Helper()
	c := dial(t, p.Addr())
	if p.clientTLS == nil {
		return c
	}
	return tls.Client(c, p.clientTLS)
}

// readHead reads the head of a response with status 200, and returns its body.
func readHead(t *testing.T, c net.Conn) io.Reader {
	t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil || resp.StatusCode != 200 {
		t.Fatalf("response = %+v, %v; want status 200", resp, err)
	}
	return resp.Body
}

// echoBodies returns each part of a request's body as it arrives.
func echoBodies(c net.Conn, r *bufio.Reader) {
	for {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		_, _ = io.WriteString(c, chunkedOK)
		if _, err := io.Copy(httputil.NewChunkedWriter(c), req.Body); err != nil {
			return
		}
		_, _ = io.WriteString(c, "0\r\n\r\n")
	}
}

// A backend returns a body while it arrives. The body is longer than the buffers of all connections.
func TestResponseStreamsDuringAnUpload(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("the test sends 160 MiB")
	}
	withAndWithoutTLS(t, func(t *testing.T, front func(func(net.Conn, *bufio.Reader)) *proxy) {
		const size = 40 << 20
		c := front(echoBodies).connect(t)
		write(t, c, fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", size))
		body := readHead(t, c) // before the first byte of the request's body
		go func() { _, _ = c.Write(make([]byte, size)) }()
		if n, err := io.Copy(io.Discard, body); n != size || err != nil {
			t.Errorf("got %d bytes, %v, want %d", n, err, size)
		}
	})
}

// Client and backend take turns, each with short chunks.
func TestDialogueInChunks(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, front func(func(net.Conn, *bufio.Reader)) *proxy) {
		c := front(echoBodies).connect(t)
		write(t, c, chunkedPost+"3\r\none\r\n000000000") // the buffering ends within a size
		body := readHead(t, c)
		expect(t, body, "one")
		write(t, c, "0000003\r\ntwo\r\n")
		expect(t, body, "two")
		write(t, c, "0\r\n\r\n")
		if rest, err := io.ReadAll(body); len(rest) > 0 || err != nil {
			t.Errorf("at the end: got %q, %v, want nothing", rest, err)
		}
	})
}

// A backend accepts an upload with a complete response before it reads the body. The client gets the
// whole response at once, and the backend still gets the whole body.
func TestUploadGoesOnAfterItsResponse(t *testing.T) {
	t.Parallel()
	for name, response := range map[string]string{
		"length":  homePage,
		"chunks":  chunkedOK + "0000000000000004\r\nhome\r\n0\r\nContent-Type: a\r\n\r\n",
		"no body": "HTTP/1.1 204 No Content\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withAndWithoutTLS(t, func(t *testing.T, front func(func(net.Conn, *bufio.Reader)) *proxy) {
				received := make(chan string, 1)
				c := front(func(c net.Conn, r *bufio.Reader) {
					if req, err := http.ReadRequest(r); err == nil {
						_, _ = io.WriteString(c, response)
						body, err := io.ReadAll(req.Body)
						_ = c.SetReadDeadline(time.Now().Add(20 * time.Second)) // before the pool would close it
						_, errNext := r.Peek(1)                                 // a backend that had skipped the body would take it for a request
						received <- fmt.Sprintf("%s %v %v", body, err, errNext)
					}
				}).connect(t)
				write(t, c, chunkedPost+"1\r\na\r\n")
				if r := readResponse(t, bufio.NewReader(c), "POST"); r.body != "home" && r.status != 204 {
					t.Fatalf("response = %+v, want the backend's", r)
				}
				write(t, c, "1\r\nb\r\n0\r\n\r\n")
				if got := <-received; got != "ab <nil> EOF" {
					t.Errorf("the backend got %q, want ab without an error, and the end of the connection", got)
				}
			})
		})
	}
}

// After any other complete response, the rest of the body is dropped, and with it the connection to
// the backend, which would read the next request as that rest.
func TestUploadEndsWithARefusal(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, front func(func(net.Conn, *bufio.Reader)) *proxy) {
		ended := make(chan error, 1)
		p := front(func(c net.Conn, r *bufio.Reader) {
			if req, err := http.ReadRequest(r); err == nil {
				_, _ = io.WriteString(c, "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 307 Elsewhere\r\n"+req.Header.Get("Framing")+"\r\n\r\n0\r\n\r\n")
				_, err := io.ReadAll(req.Body)
				ended <- err
			}
		})
		for _, framing := range []string{"Content-Length: 5", "Transfer-Encoding: chunked"} {
			c := p.connect(t)
			write(t, c, "POST / HTTP/1.1\r\nHost: a\r\nFraming: "+framing+"\r\nContent-Length: 100000\r\n\r\na")
			if got, err := io.ReadAll(c); !strings.HasPrefix(string(got), "HTTP/1.1 307") || err != nil {
				t.Errorf("%s: got %q, %v, want status 307 and the end of the connection", framing, got, err)
			}
			if err := <-ended; err == nil {
				t.Errorf("%s: the backend got a complete body", framing)
			}
		}
	})
}

// The backend's time does not run while the client uploads, before or after the head of the response.
func TestUploadOutlastsTheBackendTimeout(t *testing.T) {
	t.Parallel()
	const timeout = 2 * time.Second
	for _, early := range []string{"", chunkedOK} {
		t.Run(fmt.Sprint("early head=", early != ""), func(t *testing.T) {
			t.Parallel()
			addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
				if req, err := http.ReadRequest(r); err == nil {
					_, _ = io.WriteString(c, early)
					_, _ = io.ReadAll(req.Body)
					_, _ = io.WriteString(c, chunkedOK[len(early):]+"2\r\nok\r\n")
					<-t.Context().Done()
				}
			})
			c := startBefore(t, addr, func(cfg *lb.Config) { cfg.BackendTimeout = timeout }).connect(t)
			write(t, c, chunkedPost)
			<-time.After(2 * timeout)
			write(t, c, "0\r\n\r\n")
			if got, err := io.ReadAll(readHead(t, c)); string(got) != "ok" || err == nil {
				t.Errorf("body = %q, %v; want ok, and then an error because the backend is silent", got, err)
			}
		})
	}
}

// Any request without a body can switch protocols, also one that is pipelined behind chunks.
func TestUpgradeWithoutABody(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, front func(func(net.Conn, *bufio.Reader)) *proxy) {
		p := front(func(c net.Conn, r *bufio.Reader) {
			req, _, err := readRequest(r)
			for ; err == nil && req.Header.Get("Upgrade") == ""; req, _, err = readRequest(r) {
				_, _ = io.WriteString(c, homePage)
			}
			_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
			_, _ = io.Copy(c, r)
		})
		const upgrade = " / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
		for _, request := range []string{
			"GET" + upgrade + "Content-Length: 0\r\n",
			"POST" + upgrade,
			"POST" + upgrade + "Transfer-Encoding: chunked\r\n\r\n0\r\n",
			"OPTIONS" + upgrade,
		} {
			c := p.connect(t)
			write(t, c, chunkedPost+"0\r\n\r\n"+request+"\r\nearly")
			r := bufio.NewReader(c)
			readResponse(t, r, "POST")
			if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != 101 {
				t.Fatalf("%q: got %+v, %v, want 101", request, resp, err)
			}
			expect(t, r, "early")
			_ = c.Close()
		}
	})
}

// A write to the nodes' API is kept although its chunks are slow, so that it gets a sequence number.
func TestSlowChunksForTheAPIAreKept(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	p := k.start(t, config(k.nodes...))
	pause := strings.Repeat("\x00", 20) // a second
	got := raw(t, p.Addr(), "PUT /kv/a HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"+pause+"1\r\na\r\n0\r\n\r\n")
	k.locked(func() {
		if !strings.HasPrefix(got, "HTTP/1.1 200") || len(k.numbers["/kv/a"]) != 1 {
			t.Errorf("got %q after the numbers %v, want status 200 and one number", got, k.numbers["/kv/a"])
		}
	})
}
