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
	"github.com/dengine/dengine/test/harness"
)

const (
	chunkedPost = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
	chunkedOK   = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
)

// connect opens a client connection to the balancer, using TLS if clientTLS is set.
func (bal *testBalancer) connect(t *testing.T) net.Conn {
	t.Helper()
	c := dial(t, bal.Addr())
	if bal.clientTLS == nil {
		return c
	}
	return tls.Client(c, bal.clientTLS)
}

// readHeaders reads a response's headers, checks that the status is 200 and returns the unread
// body.
func readHeaders(t *testing.T, c net.Conn) io.Reader {
	t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil || resp.StatusCode != 200 {
		t.Fatalf("response = %+v, %v; want status 200", resp, err)
	}
	return resp.Body
}

// echoBodies is a backend handler that streams each request body back as it arrives.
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

// The backend echoes the body during the upload. The body is too large to fit in the socket
// buffers, so both directions have to make progress concurrently.
func TestResponseIsStreamedWhileClientUploads(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("the test sends 160 MiB")
	}
	harness.RequireFullDuplexTCP(t)

	withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
		const size = 40 << 20
		c := start(echoBodies).connect(t)

		write(t, c, fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", size))
		body := readHeaders(t, c) // the headers arrive before any of the request body is sent
		go func() { _, _ = c.Write(make([]byte, size)) }()
		if n, err := io.Copy(io.Discard, body); n != size || err != nil {
			t.Errorf("echoed body: got %d bytes, %v; want %d bytes", n, err, size)
		}
	})
}

// The client and the backend take turns sending small chunks.
func TestChunksStreamInBothDirections(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
		c := start(echoBodies).connect(t)

		write(t, c, chunkedPost+"3\r\none\r\n000000000") // buffering stops in the middle of a chunk size
		body := readHeaders(t, c)
		mustRead(t, body, "one")

		write(t, c, "0000003\r\ntwo\r\n")
		mustRead(t, body, "two")

		write(t, c, "0\r\n\r\n")
		if rest, err := io.ReadAll(body); len(rest) > 0 || err != nil {
			t.Errorf("reading past the last chunk: got %q, %v; want EOF", rest, err)
		}
	})
}

// The backend sends a complete success response before reading the upload. The client should
// receive it immediately, and the backend should still receive the whole body.
func TestUploadContinuesAfterBackendSendsEarly2xx(t *testing.T) {
	t.Parallel()
	for name, response := range map[string]string{
		"length":  homePage,
		"chunks":  chunkedOK + "0000000000000004\r\nhome\r\n0\r\nContent-Type: a\r\n\r\n",
		"no body": "HTTP/1.1 204 No Content\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
				received := make(chan string, 1)
				c := start(func(c net.Conn, r *bufio.Reader) {
					if req, err := http.ReadRequest(r); err == nil {
						_, _ = io.WriteString(c, response)
						body, err := io.ReadAll(req.Body)
						_ = c.SetReadDeadline(time.Now().Add(20 * time.Second)) // shorter than the pool's idle timeout
						// The connection must not be reused, because a backend that had skipped the
						// body would parse it as a request.
						_, errNext := r.Peek(1)
						received <- fmt.Sprintf("%s %v %v", body, err, errNext)
					}
				}).connect(t)

				write(t, c, chunkedPost+"1\r\na\r\n")
				if r := readResponse(t, bufio.NewReader(c), "POST"); r.body != "home" && r.status != 204 {
					t.Fatalf("response during the upload = %+v, want the backend's 2xx response", r)
				}

				write(t, c, "1\r\nb\r\n0\r\n\r\n")
				if got := <-received; got != "ab <nil> EOF" {
					t.Errorf("the backend read %q, want \"ab <nil> EOF\" (the whole body, no error, then a closed connection)", got)
				}
			})
		})
	}
}

// After a complete non-2xx response, the rest of the upload is dropped. The backend connection has
// to be closed too, or the backend would read the next request as part of the body.
func TestUploadStopsWhenBackendRejectsIt(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
		ended := make(chan error, 1)
		bal := start(func(c net.Conn, r *bufio.Reader) {
			if req, err := http.ReadRequest(r); err == nil {
				_, _ = io.WriteString(c, "HTTP/1.1 103 Early Hints\r\n\r\n"+
					"HTTP/1.1 307 Elsewhere\r\n"+req.Header.Get("Framing")+"\r\n\r\n0\r\n\r\n")
				_, err := io.ReadAll(req.Body)
				ended <- err
			}
		})

		for _, framing := range []string{"Content-Length: 5", "Transfer-Encoding: chunked"} {
			c := bal.connect(t)
			write(t, c, "POST / HTTP/1.1\r\nHost: a\r\nFraming: "+framing+"\r\nContent-Length: 100000\r\n\r\na")
			if got, err := io.ReadAll(c); !strings.HasPrefix(string(got), "HTTP/1.1 307") || err != nil {
				t.Errorf("rejected upload (response header %s): got %q, %v, want status 307 followed by EOF", framing, got, err)
			}
			if err := <-ended; err == nil {
				t.Errorf("%s: the backend received a complete body, want it truncated", framing)
			}
		}
	})
}

// The backend timeout is suspended during an upload, whether or not the response headers have
// arrived.
func TestBackendTimeoutExcludesUploadTime(t *testing.T) {
	t.Parallel()
	const timeout = 2 * time.Second
	for _, early := range []string{"", chunkedOK} {
		t.Run(fmt.Sprint("early headers=", early != ""), func(t *testing.T) {
			t.Parallel()
			addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
				if req, err := http.ReadRequest(r); err == nil {
					_, _ = io.WriteString(c, early)
					_, _ = io.ReadAll(req.Body)
					_, _ = io.WriteString(c, chunkedOK[len(early):]+"2\r\nok\r\n")
					<-t.Context().Done()
				}
			})
			c := startServiceBalancer(t, addr, func(cfg *lb.Config) { cfg.BackendTimeout = timeout }).connect(t)

			write(t, c, chunkedPost)
			<-time.After(2 * timeout)
			write(t, c, "0\r\n\r\n")

			if got, err := io.ReadAll(readHeaders(t, c)); string(got) != "ok" || err == nil {
				t.Errorf("reading the response: got %q, %v; want \"ok\" and then an error from the backend timeout", got, err)
			}
		})
	}
}

// Any request without a body can be upgraded, even if it is pipelined after a chunked request.
func TestAnyRequestWithoutBodyCanSwitchProtocols(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
		bal := start(func(c net.Conn, r *bufio.Reader) {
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
			c := bal.connect(t)
			write(t, c, chunkedPost+"0\r\n\r\n"+request+"\r\nearly")
			r := bufio.NewReader(c)
			readResponse(t, r, "POST")
			if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != 101 {
				t.Fatalf("upgrade request %q: got %+v, %v, want status 101", request, resp, err)
			}
			mustRead(t, r, "early")
			_ = c.Close()
		}
	})
}

// A chunked write to the node API is buffered even if it arrives slowly, so that it can be assigned
// a sequence number.
func TestChunkedWriteIsBufferedEvenIfItArrivesSlowly(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	bal := dc.startBalancer(t, config(dc.nodes...))

	pause := strings.Repeat("\x00", 20) // one second in total; see sendRaw
	got := sendRaw(t, bal.Addr(), "PUT /kv/a HTTP/1.1\r\nHost: a\r\nConnection: close\r\n"+
		"Transfer-Encoding: chunked\r\n\r\n"+pause+"1\r\na\r\n0\r\n\r\n")

	wantPrefix(t, "response", got, "HTTP/1.1 200")
	dc.withLock(func() { wantEqual(t, "sequence numbers used", len(dc.sequences["/kv/a"]), 1) })
}
