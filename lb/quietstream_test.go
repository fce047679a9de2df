package lb_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"runtime/metrics"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
)

const (
	eventStreamHead = "HTTP/1.1 200 OK\r\nContent-Type: Text/Event-Stream; charset=utf-8\r\nTransfer-Encoding: chunked\r\n\r\n"
	downloadHead    = "HTTP/1.1 200 OK\r\nContent-Type: text/csv\r\nTransfer-Encoding: chunked\r\n\r\n"
	upgradeHead     = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
	lastChunk       = "0\r\n\r\n"
)

func encodeChunk(data string) string { return fmt.Sprintf("%x\r\n%s\r\n", len(data), data) }

// serveStreams starts the kind of response that the path names, and then hands the connection to the test.
func serveStreams(t *testing.T, conns chan<- net.Conn) func(net.Conn, *bufio.Reader) {
	heads := map[string]string{
		"/events":   eventStreamHead,
		"/download": downloadHead,
		"/socket":   upgradeHead,
		"/sized":    "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n",
	}
	return func(c net.Conn, r *bufio.Reader) {
		for req, _, err := readRequest(r); err == nil; req, _, err = readRequest(r) {
			head, ok := heads[req.URL.Path]
			if !ok {
				io.WriteString(c, homePage)
				continue
			}

			// This goroutine reads no further requests, so the balancer must not reuse the connection.
			io.WriteString(c, strings.Replace(head, "\r\n", "\r\nKeep-Alive: timeout=0\r\n", 1))
			conns <- c
			<-t.Context().Done()
		}
	}
}

// A testStream is a response that a test feeds at one end and reads at the other.
type testStream struct {
	client, backend net.Conn
	reader          *bufio.Reader // of client
	body            io.Reader
}

// openTestStream sends a request line such as "GET /events HTTP/1.1" to serveStreams.
func openTestStream(t *testing.T, client net.Conn, line string, conns <-chan net.Conn) *testStream {
	t.Helper()
	upgrade := ""
	if strings.Contains(line, "/socket") {
		upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n"
	}
	write(t, client, line+"\r\nHost: x\r\n"+upgrade+"\r\n")

	s := &testStream{client: client, reader: bufio.NewReaderSize(client, 16)}
	resp, err := http.ReadResponse(s.reader, nil)
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	s.body = resp.Body
	if upgrade != "" {
		s.body = s.reader
	}
	s.backend = harness.Receive(t, "the backend's connection", conns)
	return s
}

// pass sends raw from the backend, and waits for want to reach the client.
func (s *testStream) pass(t *testing.T, raw, want string) {
	t.Helper()
	write(t, s.backend, raw)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(s.body, got); err != nil {
		t.Fatalf("waiting for %.20q: %v", want, err)
	}
	wantEqual(t, "data", string(got), want)
}

// trickle has the backend send a chunk at each interval, until the test ends.
func (s *testStream) trickle(t *testing.T, interval time.Duration) {
	go func() {
		for range time.Tick(interval) {
			if _, err := io.WriteString(s.backend, encodeChunk("x")); err != nil || t.Context().Err() != nil {
				return
			}
		}
	}()
}

// wantCut checks that the balancer ends the response in a way that doesn't look complete.
func (s *testStream) wantCut(t *testing.T) {
	t.Helper()
	_, err := io.Copy(io.Discard, s.body)
	if netErr, ok := err.(net.Error); ok && netErr.Timeout() {
		t.Fatal("the stream stayed open")
	}
	if isTunnel := s.body == s.reader; err == nil && !isTunnel {
		t.Error("the response looks complete")
	}
}

// waitUntilQuiet waits until the balancer counts n responses as long-running, which is long after they have
// given up their buffers.
func (bal *testBalancer) waitUntilQuiet(t *testing.T, n int) {
	t.Helper()
	eventually(t, "the streams to be long-running", func() bool { return bal.LongRunning() >= n })
}

func TestQuietStreamCarriesOn(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 40<<10)
	for line, tc := range map[string]struct {
		raw, want string
		keepAlive bool
	}{
		"GET /events HTTP/1.1": {encodeChunk(large) + lastChunk, large, true},
		"GET /events HTTP/1.0": {encodeChunk(large) + lastChunk, large, false},
		"GET /sized HTTP/1.1":  {"abcdef", "abcdef", true},
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
				conns := make(chan net.Conn, 1)
				bal := start(serveStreams(t, conns))
				s := openTestStream(t, bal.connect(t), line, conns)
				bal.waitUntilQuiet(t, 1)
				if tc.keepAlive {
					write(t, s.client, "GET / HTTP/1.1\r\nHost: x\r\n\r\n") // must not be taken for a disconnect
				}

				s.pass(t, tc.raw, tc.want)
				if rest, err := io.ReadAll(s.body); len(rest) > 0 || err != nil {
					t.Fatalf("end of the body: got %q, %v", rest, err)
				}
				if tc.keepAlive {
					wantOK(t, readResponse(t, s.reader, "GET"), "home")
				}
				eventually(t, "everything to be released", func() bool { return len(bal.Audit())+bal.LongRunning() == 0 })
			})
		})
	}
}

func TestBackendLearnsThatClientOfQuietStreamLeft(t *testing.T) {
	t.Parallel()
	withAndWithoutTLS(t, func(t *testing.T, start func(func(net.Conn, *bufio.Reader)) *testBalancer) {
		conns := make(chan net.Conn, 1)
		bal := start(serveStreams(t, conns))
		s := openTestStream(t, bal.connect(t), "GET /events HTTP/1.1", conns)
		bal.waitUntilQuiet(t, 1)

		s.client.Close()

		eventually(t, "the request to end", func() bool { return bal.Status().Requests.InFlight == 0 })
		wantEqual(t, "backend connections", bal.Status().Backends[0].Connections, 0)
	})
}

// startBrokenUpload opens a response while the request is still being sent, and then breaks the request. The
// backend has seen that, and has sent some more of its response.
func startBrokenUpload(t *testing.T, head string) (*testBalancer, *testStream) {
	t.Helper()
	conns := make(chan net.Conn, 1)
	bal := startServiceBalancer(t, rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, err := http.ReadRequest(r); err == nil {
			io.WriteString(c, head)
			io.Copy(io.Discard, r)
			conns <- c
			<-t.Context().Done()
		}
	}), func(cfg *lb.Config) {
		lb.Tune(cfg).MaxBufferedBody = 4
		cfg.BackendTimeout = 3 * waitTimeout
	})

	s := &testStream{client: dial(t, bal.Addr())}
	write(t, s.client, "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"+encodeChunk("upload"))
	resp, err := http.ReadResponse(bufio.NewReader(s.client), nil)
	if err != nil {
		t.Fatal(err)
	}
	s.body = resp.Body

	write(t, s.client, "not a chunk\r\n")
	s.backend = harness.Receive(t, "the end of the upload", conns)
	s.pass(t, encodeChunk("first"), "first")
	return bal, s
}

func TestStreamOutlivesItsUpload(t *testing.T) {
	t.Parallel()
	for name, head := range map[string]string{"events": eventStreamHead, "download": downloadHead} {
		t.Run(name+" can be finished", func(t *testing.T) {
			t.Parallel()
			_, s := startBrokenUpload(t, head)

			s.pass(t, encodeChunk("last")+lastChunk, "last")
			if rest, err := io.ReadAll(s.body); len(rest) > 0 || err != nil {
				t.Errorf("end of the body: got %q, %v", rest, err)
			}
		})

		t.Run(name+" ends when the client leaves", func(t *testing.T) {
			t.Parallel()
			bal, s := startBrokenUpload(t, head)

			s.client.Close()

			eventually(t, "the request to end", func() bool { return bal.Status().Requests.InFlight == 0 })
		})
	}
}

// Each write ends at a point where a decoder might wait for more.
func TestChunkIsNotHeldBackByIncompleteSuccessor(t *testing.T) {
	t.Parallel()
	conns := make(chan net.Conn, 1)
	bal := startServiceBalancer(t, rawBackend(t, serveStreams(t, conns)), func(*lb.Config) {})
	s := openTestStream(t, dial(t, bal.Addr()), "GET /download HTTP/1.1", conns)

	s.pass(t, "1\r\na", "a")
	s.pass(t, "\r\n1\r\nb\r\n1", "b")
	s.pass(t, "\r\nc\r\n2\r\n", "c")
	s.pass(t, "d", "d")
	s.pass(t, "e\r\n0\r\n", "e")
}

func TestSmallChunksAreForwardedTogether(t *testing.T) {
	t.Parallel()
	chunks := strings.Repeat(encodeChunk("a"), 100) + lastChunk
	bal := startServiceBalancer(t, rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, _, err := readRequest(r); err == nil {
			io.WriteString(c, downloadHead+chunks)
		}
	}), func(*lb.Config) {})

	conn := dial(t, bal.Addr())
	write(t, conn, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	got, err := io.ReadAll(conn)
	if err != nil {
		t.Fatal(err)
	}
	wantContains(t, "response", string(got), encodeChunk(strings.Repeat("a", 100))+lastChunk)
}

func TestShutdownEndsOnlyEventStreamsThatAnswerGet(t *testing.T) {
	t.Parallel()
	for name, hasSuccessor := range map[string]bool{"stop": false, "handover": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conns := make(chan net.Conn, 1)
			bal := startServiceBalancer(t, rawBackend(t, serveStreams(t, conns)), func(cfg *lb.Config) { cfg.DrainTimeout = 3 * waitTimeout })
			open := func(line string) *testStream { return openTestStream(t, dial(t, bal.Addr()), line, conns) }
			ended := []*testStream{open("GET /events HTTP/1.1"), open("GET /events HTTP/1.0")}
			kept := []*testStream{open("POST /events HTTP/1.1"), open("GET /download HTTP/1.1")}

			if hasSuccessor {
				bal.ExpectSuccessor()
			}
			bal.stop()
			for _, s := range ended {
				s.wantCut(t)
			}
			if hasSuccessor { // the browser reconnects to the same process
				open("GET /events HTTP/1.1").wantCut(t)
			}

			for _, s := range kept {
				s.pass(t, encodeChunk("result")+lastChunk, "result")
				s.client.Close()
			}
			bal.waitForExit(t)
			if bal.err != nil {
				t.Errorf("Run() = %v, want nil", bal.err)
			}
		})
	}
}

// The test is not parallel, because it measures the whole process.
func TestQuietStreamsHoldNoBuffers(t *testing.T) {
	const (
		count = 100
		limit = 20 << 10 // about 8 KiB are the test's own, and the smallest buffer has 16 KiB
	)
	for _, path := range []string{"/events", "/socket"} {
		t.Run(path[1:], func(t *testing.T) {
			conns := make(chan net.Conn, 1)
			bal := startServiceBalancer(t, rawBackend(t, serveStreams(t, conns)), func(*lb.Config) {})
			before := liveHeap()

			for range count {
				openTestStream(t, dial(t, bal.Addr()), "GET "+path+" HTTP/1.1", conns)
			}
			bal.waitUntilQuiet(t, count)

			if each := (liveHeap() - before) / count; each > limit {
				t.Errorf("a quiet stream holds %d bytes, want at most %d", each, limit)
			}
		})
	}
}

func liveHeap() int {
	runtime.GC()
	runtime.GC() // empties the sync.Pools
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return int(sample[0].Value.Uint64())
}

// startStreamingNodes starts three nodes, of which only the leader is ready, so that it gets all streams.
func startStreamingNodes(t *testing.T, conns chan<- net.Conn) (*testBalancer, []*fakeNode) {
	t.Helper()
	nodes := startNodes(t)
	nodes[0].becomeLeader(2)
	nodes[0].http = tcpBackend(t, serveStreams(t, conns))
	for _, n := range nodes[1:] {
		n.update(func(r *healthcheck.Report) { r.Ready = false })
	}

	bal := startBalancer(t, config(nodes...))
	bal.waitForView(t, 1, "n1")
	return bal, nodes
}

func TestStreamsLeaveUnreadyNodeButDownloadsStay(t *testing.T) {
	t.Parallel()
	conns := make(chan net.Conn, 1)
	bal, nodes := startStreamingNodes(t, conns)
	open := func(line string) *testStream { return openTestStream(t, dial(t, bal.Addr()), line, conns) }
	download, sized, result := open("GET /download HTTP/1.1"), open("GET /sized HTTP/1.1"), open("POST /download HTTP/1.1")
	download.trickle(t, 20*time.Millisecond)
	quiet, beating := open("GET /download HTTP/1.1"), open("GET /download HTTP/1.1")
	beating.trickle(t, 1500*time.Millisecond)
	ended := []*testStream{open("GET /events HTTP/1.1"), open("POST /events HTTP/1.1"), open("GET /socket HTTP/1.1"), quiet, beating}
	halfClosed := open("GET /socket HTTP/1.1")
	if err := halfClosed.backend.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}

	// This client reads nothing, so the balancer gets stuck writing to it.
	flooded := open("GET /events HTTP/1.1")
	go func() {
		chunk := encodeChunk(strings.Repeat("x", 64<<10))
		for err := error(nil); err == nil; {
			_, err = io.WriteString(flooded.backend, chunk)
		}
	}()

	nodes[0].update(func(r *healthcheck.Report) { r.Primary, r.Ready = false, false })
	nodes[1].becomeLeader(3)

	for _, s := range ended {
		s.wantCut(t)
	}
	eventually(t, "only the downloads to remain", func() bool { return bal.Status().Requests.InFlight == 3 })
	sized.pass(t, "row", "row")
	result.pass(t, encodeChunk("row"), "row")
	write(t, download.backend, lastChunk)
	if _, err := io.ReadAll(download.body); err != nil {
		t.Errorf("the download that kept flowing: %v", err)
	}
}
