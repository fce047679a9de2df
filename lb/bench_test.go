package lb_test

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
)

// BenchmarkProxyGet measures sequential GETs through the balancer. The client and backend do not
// allocate, so any reported allocations come from the balancer.
func BenchmarkProxyGet(b *testing.B) {
	benchmarkProxy(b, benchCase{request: smallGet})
}

// BenchmarkProxyPut measures small writes without sequence numbers.
func BenchmarkProxyPut(b *testing.B) {
	benchmarkProxy(b, benchCase{request: smallPut})
}

func BenchmarkProxyPutWithSequence(b *testing.B) {
	benchmarkProxy(b, benchCase{withSequence: true, request: smallPut})
}

func BenchmarkProxyPutMuxed(b *testing.B) {
	benchmarkProxy(b, benchCase{withSequence: true, muxed: true, request: smallPut})
}

func BenchmarkProxyGetMuxed(b *testing.B) {
	benchmarkProxy(b, benchCase{withSequence: true, muxed: true, request: smallGet})
}

// With the access log off, the balancer should not allocate per request once it has warmed up.
func TestRequestsDoNotAllocate(t *testing.T) {
	if harness.Race {
		t.Skip("with the race detector, sync.Pool drops some objects")
	}

	for name, bc := range map[string]benchCase{
		"GET":                        {request: smallGet},
		"GET over a mux":             {request: smallGet, withSequence: true, muxed: true},
		"PUT":                        {request: smallPut},
		"PUT with a sequence number": {request: smallPut, withSequence: true},
		"PUT over a mux":             {request: smallPut, withSequence: true, muxed: true},
	} {
		t.Run(name, func(t *testing.T) {
			roundTrip := startBenchCase(t, bc)
			allowed := 0.0
			if bc.request == smallPut {
				allowed = 1 // fasthttp allocates an io.LimitReader after every request with a body
			}

			// The count includes background work, which adds up when requests are slow. That can
			// only increase it, so one clean sample is enough.
			harness.Eventually(t, "a sample without extra allocations", func() error {
				if n := testing.AllocsPerRun(100, roundTrip); n > allowed {
					return fmt.Errorf("%v allocations per request, want at most %v", n, allowed)
				}
				return nil
			})
		})
	}
}

const (
	smallGet = "GET /kv/username HTTP/1.1\r\nHost: localhost\r\nUser-Agent: bench\r\nAccept: */*\r\n\r\n"
	smallPut = "PUT /kv/username HTTP/1.1\r\nHost: localhost\r\nUser-Agent: bench\r\nContent-Length: 5\r\n\r\nalice"
)

// benchCase describes the requests to measure.
type benchCase struct {
	withSequence bool // assign sequence numbers to writes
	muxed        bool // send requests over a mux
	request      string
}

func benchmarkProxy(b *testing.B, bc benchCase) {
	roundTrip := startBenchCase(b, bc)
	b.ReportAllocs()
	for b.Loop() {
		roundTrip()
	}
}

// startBenchCase starts and warms up a backend and a balancer. It returns a function that sends one
// request and reads the response.
func startBenchCase(t testing.TB, bc benchCase) func() {
	t.Helper()
	session := []byte("HTTP/1.1 200 OK\r\nContent-Length: 79\r\n\r\n" +
		`{"session":"00000000000000000000000000000001","slots":1024,"timeout_ms":600000}`)
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		var seqLine, out []byte
		for {
			seqLine = seqLine[:0]
			hasBody, opensSession, opensMux := false, false, false
			for {
				line, err := r.ReadSlice('\n')
				if err != nil {
					return
				}
				hasBody = hasBody || bytes.HasPrefix(line, []byte("Content-Length: 5"))
				opensMux = opensMux || bc.muxed && bytes.HasPrefix(line, []byte("GET /dengine/mux"))
				if bytes.HasPrefix(line, sequenceHeader) {
					seqLine = append(seqLine, line...)
				}
				opensSession = opensSession || bytes.HasPrefix(line, []byte("POST /dengine/session"))
				if len(line) == 2 {
					break
				}
			}
			if hasBody {
				if _, err := r.Discard(5); err != nil {
					return
				}
			}

			if opensMux {
				serveFrames(c, r)
				return
			}
			if out = appendResponse(out[:0], seqLine); opensSession {
				out = append(out[:0], session...)
			}
			if _, err := c.Write(out); err != nil {
				return
			}
		}
	})

	cfg, leader := serviceConfig(t, addr), addr
	if bc.withSequence {
		n := startNode(t, "n1")
		n.update(func(r *healthcheck.Report) { r.Deduplicates = true })
		n.becomeLeader(2)
		cfg, leader = config(n), "n1"
		cfg.Backends[0].HTTP = addr
	}
	cfg.AccessLog = lb.AccessLogOff
	cfg.Checks.Interval = time.Hour // keep health checks out of the allocation count
	if bc.muxed {
		lb.AlwaysMux(&cfg)
	}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, leader)
	if bc.withSequence {
		bal.waitForSession(t, "open")
	}

	conn, err := net.Dial("tcp", bal.Addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })

	buf := make([]byte, 4096)
	roundTrip := func(req []byte) {
		if _, err := conn.Write(req); err != nil {
			t.Fatal(err)
		}
		for n := 0; !bytes.HasSuffix(buf[:n], []byte(`{"value":"alice"}`)); {
			m, err := conn.Read(buf[n:])
			if err != nil && err != io.EOF {
				t.Fatal(err)
			}
			n += m
		}
	}

	req := []byte(bc.request)
	// Warm up. On a busy machine, the first requests may bypass the mux.
	warmedUp := func() bool { return !bc.muxed || bal.MuxedWrites()+bal.MuxedReads() > 0 }
	for n := 0; n < 100 || !warmedUp(); n++ {
		if roundTrip(req); n == 1_000_000 {
			t.Fatal("no request was multiplexed during the warm-up")
		}
	}

	return func() { roundTrip(req) }
}

// sequenceHeader is the start of the sequence number header, which nodes echo in their responses.
var sequenceHeader = []byte("Dengine-Sequence: ")

// appendResponse appends a canned node response to out. seqLine is the sequence number header to
// include, if any.
func appendResponse(out, seqLine []byte) []byte {
	out = append(append(out, "HTTP/1.1 200 OK\r\n"...), seqLine...)
	return append(out, "Content-Type: application/json\r\nDengine-Node: n1\r\nDengine-Index: 12345\r\n"+
		"Content-Length: 17\r\n\r\n"+`{"value":"alice"}`...)
}

// serveFrames upgrades c to a mux and answers every request with the canned response.
func serveFrames(c net.Conn, r *bufio.Reader) {
	const upgraded = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: " + protocol.Mux + "\r\n\r\n"
	if _, err := io.WriteString(c, upgraded); err != nil {
		return
	}

	frames := protocol.NewFrameReader(r)
	var resp, out []byte
	for {
		stream, request, err := protocol.ReadFrame(frames)
		if err != nil {
			return
		}

		var seqLine []byte
		if at := bytes.Index(request, sequenceHeader); at >= 0 {
			seqLine = request[at:]
		}
		resp = appendResponse(resp[:0], seqLine[:bytes.IndexByte(seqLine, '\n')+1])
		out = binary.BigEndian.AppendUint32(out[:0], uint32(len(resp)))
		out = append(binary.BigEndian.AppendUint32(out, stream), resp...)
		if _, err := c.Write(out); err != nil {
			return
		}
	}
}
