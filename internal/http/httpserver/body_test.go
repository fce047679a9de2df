package httpserver_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
)

// serveBodyLength streams the request body and responds with its length.
func serveBodyLength(x *httpserver.Exchange) {
	n, err := io.Copy(io.Discard, x.Stream())
	respond(x, fmt.Sprintf("%d bytes, trailers %v, error %v", n, x.HasTrailers(), err))
}

func TestHandlerCanStreamRequestBody(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	s := startServer(t, l, func(s *testServer) { s.serve = serveBodyLength })
	chunked := "PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"

	for _, tc := range []struct{ request, want string }{
		{"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "0 bytes, trailers false, error <nil>"},
		{putAbc, "3 bytes, trailers false, error <nil>"},
		{putHead + "200000\r\n\r\n" + repeat("x", 200000), "200000 bytes, trailers false, error <nil>"},
		{chunked + "3;a=b\r\nabc\r\n0\r\n\r\n", "3 bytes, trailers false, error <nil>"},
		{chunked + "3\r\nabc\r\n0\r\nA: b\r\n\r\n", "3 bytes, trailers true, error <nil>"},
		{chunked + "00000000000000000003 ;a\r\nabc\r\n0000000000000000\r\n\r\n", "3 bytes, trailers false, error <nil>"},
	} {
		c := s.dial(t)
		for range 2 {
			c.send(tc.request)
			c.wantBodies(tc.want)
		}
		c.send(tc.request + tc.request)
		c.wantBodies(tc.want, tc.want)
	}

	// A truncated or malformed body must produce an error other than io.EOF.
	for _, request := range []string{
		chunked + "3\r\nabcdef",
		chunked + "3\r\nabc\r\n0\r\n",
		chunked + "0\r\nA b\r\n\r\n",
		chunked + "0\r\nA: b\n",
		putHead + "5\r\n\r\nabc",
	} {
		c := s.dial(t)
		c.send("GET" + strings.TrimPrefix(request, "PUT")) // use GET, since a delayed write would be dropped
		_ = c.CloseWrite()
		if got := c.readBody(); strings.HasSuffix(got, "error <nil>") {
			t.Errorf("request %q: handler reported %q, want an error reading the invalid body", request, got)
		}
		c.wantEOF()
	}
}

// Parsers disagree about whether a bare LF ends the trailers, so the data after one must never be
// served as a request.
func TestRequestCannotBeSmuggledInTrailers(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	const chunked = "PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n"
	const last = "Host: x\r\nConnection: close\r\n"

	for _, hidden := range []string{
		"\nGET /hidden HTTP/1.1\r\n" + last + "\r\n",
		"A: b\n\nGET /hidden HTTP/1.1\r\n" + last + "\r\n",
		"\nPUT /hidden HTTP/1.1\r\n" + last + "Content-Length: 1\r\n\r\n\x00a",
	} {
		got := rawRoundTrip(t, s.addr, chunked+hidden)
		if strings.Contains(got, "/hidden") {
			t.Errorf("smuggled request %q was served: %q", hidden, got)
		}
		wantContains(t, fmt.Sprintf("response to %q", hidden), got, "HTTP/1.1 400")
	}
}

// The server sends "100 Continue" only if WantsBody returns true. The Expect header's name is
// case-insensitive.
func TestServerSends100ContinueOnlyIfHandlerWantsBody(t *testing.T) {
	t.Parallel()
	const request = "PUT %s HTTP/1.1\r\nHost: x\r\n%s: 100-continue\r\nContent-Length: 3\r\n\r\n"
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = serveBodyLength
		s.wantsBody = func(x *httpserver.Exchange) bool {
			wanted := string(x.Head.Target) == "/accept"
			if !wanted {
				respond(x, "no")
			}
			return wanted
		}
	})

	for _, name := range []string{"Expect", "expect", "EXPECT"} {
		c := s.dial(t)
		c.send(fmt.Sprintf(request, "/accept", name))
		const interim = "HTTP/1.1 100 Continue\r\n\r\n"
		got := make([]byte, len(interim))
		if _, err := io.ReadFull(c.in, got); err != nil {
			t.Fatalf("%s: reading the interim response: %v", name, err)
		}
		if string(got) != interim {
			t.Fatalf("%s: interim response = %q, want %q", name, got, interim)
		}

		c.send("abc" + fmt.Sprintf(request, "/refuse", name))
		c.wantBodies("3 bytes, trailers false, error <nil>", "no")
		c.wantEOF() // the server can't know whether the body will still be sent
	}
}

func TestHandlerRunsBeforeRequestBodyArrives(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.BodyTimeout = time.Hour // a server that waits for the body must not give up and run the handler
	s := startServer(t, l)

	c := s.dial(t)
	c.send("PUT /wait HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\n")
	s.unblock("early")
	c.send("abc")
	c.wantBodies("early")
}

func TestHeaderTimeoutDoesNotApplyToBody(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.HeaderTimeout = time.Second
	s := startServer(t, l)
	c := s.dial(t)
	c.send(putHead + "3\r\n\r\n")

	// Use a second connection to find out when the header timeout has expired.
	slow := s.dial(t)
	slow.send("GET")
	slow.wantStatus("incomplete headers", http.StatusRequestTimeout)

	c.send("abc")
	c.wantBodies("served /put abc")
}

// With any framing, each part of a streamed response must reach the client immediately, and a
// truncated response must not look complete. By default, fasthttp would buffer a body of known
// length and send chunks to HTTP/1.0 clients.
func TestClientCanTellIfStreamedResponseIsTruncated(t *testing.T) {
	t.Parallel()
	for _, version := range []string{"1.1", "1.0"} {
		for _, length := range []int{4, -1} {
			for _, writeErr := range []error{nil, io.ErrUnexpectedEOF} {
				firstPartRead := make(chan struct{})
				done := make(chan struct{})
				s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
					s.serve = func(x *httpserver.Exchange) {
						x.Send(length, func(w io.Writer) error {
							_, _ = io.WriteString(w, "ab")
							select {
							case <-firstPartRead:
							case <-t.Context().Done():
							}
							if writeErr != nil {
								return writeErr
							}
							_, err := io.WriteString(w, "cd")
							return err
						}, func() { close(done) })
					}
				})

				c := s.dial(t)
				c.send("GET / HTTP/" + version + "\r\nHost: x\r\n\r\n")
				resp, err := http.ReadResponse(c.in, nil)
				if err != nil {
					t.Fatal(err)
				}

				first := make([]byte, 2)
				_, _ = io.ReadFull(resp.Body, first)
				close(firstPartRead)
				rest, err := io.ReadAll(resp.Body)

				name := fmt.Sprintf("HTTP/%s, length %d, write error %v", version, length, writeErr)
				body := string(first) + string(rest)
				switch {
				case writeErr != nil:
					if err == nil {
						t.Errorf("%s: truncated body %q was read without an error", name, body)
					}
				case err != nil:
					t.Errorf("%s: reading the body: %v", name, err)
				case body != "abcd":
					t.Errorf("%s: body = %q, want abcd", name, body)
				}
				if version == "1.0" && len(resp.TransferEncoding) > 0 {
					t.Errorf("%s: Transfer-Encoding = %q, want none", name, resp.TransferEncoding)
				}
				<-done
			}
		}
	}
}

// The client never receives more bytes than the headers declare. If the body falls short, the
// connection is closed so that the next response can't be mistaken for the rest of it.
func TestStreamedResponseCannotExceedContentLength(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		request        string
		status, length int
		want           string // bytes after the headers
		wantErr        error  // error from the second write
	}{
		{"GET / HTTP/1.1", 200, 2, "ab", http.ErrContentLength},
		{"GET / HTTP/1.1", 200, 3, "ab", http.ErrContentLength},
		{"GET / HTTP/1.1", 200, 0, "", http.ErrContentLength},
		{"GET / HTTP/1.1", 200, 5, "abcd", nil},
		{"GET / HTTP/1.0", 200, 2, "ab", http.ErrContentLength},
		{"HEAD / HTTP/1.0", 200, -1, "", nil},
		{"GET / HTTP/1.0", 204, -1, "", nil},
		{"GET / HTTP/1.0", 304, -1, "", nil},
	} {
		result := make(chan error, 1)
		s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
			s.serve = func(x *httpserver.Exchange) {
				var err error
				x.Response.SetStatusCode(tc.status)
				x.Send(tc.length, func(w io.Writer) error {
					_, _ = io.WriteString(w, "ab")
					_, err = io.WriteString(w, "cd")
					return err
				}, func() { result <- err })
			}
		})

		c := s.dial(t)
		c.send(tc.request + "\r\nHost: x\r\n\r\n")
		_ = c.CloseWrite()
		all, _ := io.ReadAll(c.in)
		_, got, _ := strings.Cut(string(all), "\r\n\r\n")

		name := fmt.Sprintf("%s, status %d, length %d", tc.request, tc.status, tc.length)
		if err := <-result; err != tc.wantErr {
			t.Errorf("%s: the handler's second write to the response body returned %v, want %v", name, err, tc.wantErr)
		}
		if got != tc.want {
			t.Errorf("%s: body = %q, want %q", name, got, tc.want)
		}
	}
}

// The server must not reset a client that is still uploading, even one that asked to close the
// connection, because a reset can discard the response.
func TestEarlyResponseToUploadDoesNotResetConnection(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	for _, head := range []string{"PUT /quick HTTP/1.1\r\nConnection: close", "PUT /quick HTTP/1.0"} {
		c := s.dial(t)
		c.send(head + "\r\nHost: x\r\nContent-Length: 4\r\n\r\na")
		c.wantBodies("quick")
		c.wantEOF()
		c.sendParts("b", "c", "d") // fails if the connection was reset
	}
}

func TestBlankLineAfterRequestDoesNotStartHeaderTimeout(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.HeaderTimeout = time.Second
	s := startServer(t, l)

	together := s.dial(t)
	together.send(putAbc + "\r\n")
	together.wantBodies("served /put abc")
	later := s.dial(t)
	later.send(putAbc)
	later.wantBodies("served /put abc")
	later.send("\r\n")

	// Use another connection to find out when the header timeout has expired.
	slow := s.dial(t)
	slow.sendParts("", "GET")
	slow.wantStatus("incomplete headers", http.StatusRequestTimeout)

	for _, c := range []*client{together, later} {
		c.send(quickGet)
		c.wantBodies("quick")
	}
}

// The balancer logs the request when a streamed response finishes, so the headers must not have
// been reused for another client by then.
func TestHeadersStayReadableUntilStreamedResponseFinishes(t *testing.T) {
	t.Parallel()
	targets := make(chan string, 1)
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			write := func(io.Writer) error { return io.ErrUnexpectedEOF }
			x.Response.Header.Set("Mark", "mine") // released together with Head, but visibly cleared
			x.Send(1, write, func() { targets <- string(x.Head.Target) + " " + string(x.Response.Header.Peek("Mark")) })
		}
	})

	s.dial(t).send("GET /long HTTP/1.1\r\nHost: x\r\n\r\n")
	if got := <-targets; got != "/long mine" {
		t.Errorf("the path and header were freed before the response finished: got %q, want \"/long mine\"", got)
	}
}

// A response sent in the middle of an upload must reach a client that only reads after it has
// finished sending.
func TestClientReceivesResponseSentDuringItsUpload(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.BodyBytes = 1 << 20
	s := startServer(t, l, func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) { respond(x, "no") }
	})

	chunk := "10000\r\n" + repeat("x", 1<<16) + "\r\n"
	for request, want := range map[string]string{
		putHead + "20000000\r\n\r\n" + repeat("x", 20_000_000):                                          "HTTP/1.1 413",
		putHead + "1000000\r\n\r\n" + repeat("x", 1_000_000):                                            "HTTP/1.1 200",
		"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + repeat(chunk, 50) + "0\r\n": "HTTP/1.1 200",
	} {
		for range 3 {
			c := s.dial(t)
			c.send(request)
			got := c.readAll()

			what := fmt.Sprintf("response to %.60q", request)
			wantPrefix(t, what, got, want)
			wantContains(t, what, got, "Connection: close")
		}
	}
}

// serveEchoTunnel upgrades the connection to a tunnel that echoes its input.
func serveEchoTunnel(x *httpserver.Exchange) {
	x.Response.SetStatusCode(101)
	x.Tunnel(func(c *httpserver.Tunnel) {
		_, _ = io.Copy(c, c)
		_ = c.CloseWrite()
	}, nil)
}

// wantUpgrade reads a response and checks that its status is 101.
func wantUpgrade(t *testing.T, in *bufio.Reader) {
	t.Helper()
	resp, err := http.ReadResponse(in, nil)
	if err != nil {
		t.Fatalf("reading the upgrade response: %v", err)
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("upgrade status = %d, want 101", resp.StatusCode)
	}
}

// A tunnel receives any data sent along with the upgrade request. It survives Shutdown but not
// Close.
func TestUpgradedConnectionSurvivesGracefulShutdown(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) { s.serve = serveEchoTunnel })
	c := s.dial(t)
	c.send(echoGet + "early ")
	wantUpgrade(t, c.in)
	other := s.dial(t)
	other.send(echoGet)
	wantUpgrade(t, other.in)

	if err := s.shutdown(); err != nil {
		t.Fatal(err)
	}
	c.sendParts("data", " and more")
	_ = c.CloseWrite()
	if got, want := c.readAll(), "early data and more"; got != want {
		t.Errorf("upgraded connection echoed %q, want %q", got, want)
	}

	_ = s.Close()
	other.wantEOF()
}

func TestMultiplexedRequestsAreValidated(t *testing.T) {
	t.Parallel()
	s := startServer(t, smallLimits())
	c := s.dial(t)
	c.send(quickGet)
	c.wantBodies("quick") // ensures that Serve has set the handler

	s.ServeFrames(func(f *httpserver.Frames) {
		for request, want := range map[string]string{
			putAbc:                    "HTTP/1.1 200",
			echoGet:                   "HTTP/1.1 200",
			echoGet + echoGet:         "HTTP/1.1 400",
			putHead + "4\r\n\r\nabc":  "HTTP/1.1 400",
			putHead + "2\r\n\r\nabc":  "HTTP/1.1 400",
			"PUT":                     "HTTP/1.1 400",
			"GET / HTTP/1.1\r\n\r\n":  "HTTP/1.1 400",
			putHead + "2000\r\n\r\na": "HTTP/1.1 413",
		} {
			f.Read([]byte(request))
			if got := string(f.TakeResponse(nil)); !strings.HasPrefix(got, want) {
				t.Errorf("response to %q = %q, want %s", request, got, want)
			}
		}
	})
}
