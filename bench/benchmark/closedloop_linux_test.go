package benchmark

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

const (
	testRequest  = "GET / HTTP/1.1\r\nHost: x\r\n\r\n"
	testResponse = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nabc"
)

// serve starts a TCP server that calls handle for each connection.
func serve(t *testing.T, handle func(net.Conn)) (addr string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { conn.Close() })
			go handle(conn)
		}
	}()
	return ln.Addr().String()
}

// respondWith returns a handler that sends the same response to every request.
func respondWith(response string) func(net.Conn) {
	return func(conn net.Conn) {
		request := make([]byte, len(testRequest))
		for {
			if _, err := io.ReadFull(conn, request); err != nil {
				return
			}
			if _, err := io.WriteString(conn, response); err != nil {
				return
			}
		}
	}
}

// openTestStream returns a Generator that sends request to addr over four connections.
func openTestStream(t *testing.T, addr string, request []byte) *Generator {
	t.Helper()
	g, err := Stream{
		Servers: []string{addr}, Connections: 4, InFlight: 4, MinBody: 3,
		Next: func(_ string, out []byte) []byte { return append(out, request...) },
	}.Open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)
	return g
}

// Responses outside the measurement window must not be counted, and no request may be left in
// flight.
func TestLoadGeneratorCountsResponsesOnlyWhileMeasuring(t *testing.T) {
	t.Parallel()
	var received, answered atomic.Int64
	addr := serve(t, func(conn net.Conn) {
		request := make([]byte, len(testRequest))
		for {
			if _, err := io.ReadFull(conn, request); err != nil {
				return
			}
			received.Add(1)
			if _, err := io.WriteString(conn, testResponse); err != nil {
				return
			}
			answered.Add(1)
		}
	})

	w := Window{WarmUp: 50 * time.Millisecond, Duration: 200 * time.Millisecond}
	sample, _, err := w.Measure(procstat.New(), openTestStream(t, addr, []byte(testRequest)).Run)
	if err != nil {
		t.Fatal(err)
	}

	if n := int64(sample.Requests); n == 0 || n >= received.Load() {
		t.Errorf("Measure counted %d of %d requests, want only those after the warm-up", n, received.Load())
	}
	if sample.P50 <= 0 {
		t.Errorf("median latency = %v ms, want more than 0", sample.P50)
	}
	harness.Eventually(t, "a response to every request", func() error {
		if received.Load() != answered.Load() {
			return fmt.Errorf("answered %d of %d requests", answered.Load(), received.Load())
		}
		return nil
	})
}

// A request that does not fit in the socket buffer must still arrive intact.
func TestLoadGeneratorSendsLargeRequestsIntact(t *testing.T) {
	t.Parallel()
	largeRequest := bytes.Repeat([]byte("0123"), 1<<20)
	var complete atomic.Int64
	addr := serve(t, func(conn net.Conn) {
		request := make([]byte, len(largeRequest))
		for {
			if _, err := io.ReadFull(conn, request); err != nil {
				return
			}
			if bytes.Equal(request, largeRequest) {
				complete.Add(1)
			}
			if _, err := io.WriteString(conn, testResponse); err != nil {
				return
			}
		}
	})

	w := Window{Duration: time.Millisecond}
	if _, _, err := w.Measure(procstat.New(), openTestStream(t, addr, largeRequest).Run); err != nil {
		t.Fatalf("Measure: %v", err)
	}
	if got := complete.Load(); got < 4 {
		t.Errorf("%d requests arrived intact, want at least 4 (one per connection)", got)
	}
}

func TestLoadGeneratorFailsOnBadResponse(t *testing.T) {
	t.Parallel()
	for response, want := range map[string]string{
		"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n": "failed: HTTP/1.1 503",
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab":                "has 2 B, want at least 3",
		"HTTP/1.1 200 OK\r\n\r\nabc":                                    "no Content-Length",
		strings.Repeat("x", 17<<10):                                     "longer than",
		testResponse + testResponse:                                     "belong to no request",
	} {
		w := Window{Duration: time.Hour}
		_, _, err := w.Measure(procstat.New(), openTestStream(t, serve(t, respondWith(response)), []byte(testRequest)).Run)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("response %.40q: error = %v, want it to contain %q", response, err, want)
		}
	}
}

func TestLoadGeneratorFailsOnConnectionError(t *testing.T) {
	t.Parallel()
	w := Window{Duration: time.Hour}
	addr := serve(t, func(conn net.Conn) { conn.Close() })
	if _, _, err := w.Measure(procstat.New(), openTestStream(t, addr, []byte(testRequest)).Run); err == nil {
		t.Error("Measure succeeded even though the server closed its connections")
	}

	err := Stream{Servers: []string{"127.0.0.1:1"}, Connections: 1}.Once()
	if err == nil || !strings.Contains(err.Error(), "connect") {
		t.Errorf("sending a request with no server listening: got %v, want a connect error", err)
	}
}

func TestLoadGeneratorParsesFragmentedResponses(t *testing.T) {
	t.Parallel()
	text := "HTTP/1.1 200 OK\r\nServer: x\r\nContent-Length: 5\r\n\r\nhello"
	for size := 1; size <= len(text); size++ {
		c := &conn{remaining: -1}
		for range 2 { // two responses on the same connection
			completed := 0
			for chunk := range slices.Chunk([]byte(text), size) {
				complete, leftover, err := c.consume(chunk, 5)
				if err != nil {
					t.Fatalf("chunk size %d: parsing the response: %v", size, err)
				}
				if len(leftover) > 0 {
					t.Fatalf("chunk size %d: leftover bytes = %q, want none", size, leftover)
				}
				if complete {
					completed++
				}
			}

			if completed != 1 {
				t.Errorf("chunk size %d: parsed %d responses, want 1", size, completed)
			}
			if c.remaining != -1 {
				t.Errorf("chunk size %d: remaining body length after a complete response = %d, want -1 (waiting for headers)",
					size, c.remaining)
			}
		}
	}
}
