package lb_test

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"strings"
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
	benchmarkProxy(b, benched{request: shortGet})
}

// BenchmarkProxyPut measures small writes without sequence numbers.
func BenchmarkProxyPut(b *testing.B) {
	benchmarkProxy(b, benched{request: shortPut})
}

func BenchmarkProxyPutWithSequence(b *testing.B) {
	benchmarkProxy(b, benched{withSequence: true, request: shortPut})
}

func BenchmarkProxyPutMuxed(b *testing.B) {
	benchmarkProxy(b, benched{withSequence: true, muxed: true, request: shortPut})
}

func BenchmarkProxyGetMuxed(b *testing.B) {
	benchmarkProxy(b, benched{withSequence: true, muxed: true, request: shortGet})
}

// With the access log off, the balancer should not allocate per request once it has warmed up.
func TestRequestsAllocateNothing(t *testing.T) {
	if harness.Race {
		t.Skip("with the race detector, sync.Pool drops some objects")
	}

	for name, bench := range map[string]func(*testing.B){
		"GET":                        BenchmarkProxyGet,
		"GET over a mux":             BenchmarkProxyGetMuxed,
		"PUT":                        BenchmarkProxyPut,
		"PUT with a sequence number": BenchmarkProxyPutWithSequence,
		"PUT over a mux":             BenchmarkProxyPutMuxed,
	} {
		r := testing.Benchmark(bench)
		if r.N == 0 {
			t.Errorf("%s: the benchmark failed", name)
		}

		allowed := int64(0)
		if strings.HasPrefix(name, "PUT") {
			allowed = 1 // fasthttp allocates an io.LimitReader after every request with a body
		}
		if n := r.AllocsPerOp(); n > allowed {
			t.Errorf("%s: %d allocations (%d bytes) per request, want at most %d", name, n, r.AllocedBytesPerOp(), allowed)
		}
	}
}

const (
	shortGet = "GET /kv/username HTTP/1.1\r\nHost: localhost\r\nUser-Agent: bench\r\nAccept: */*\r\n\r\n"
	shortPut = "PUT /kv/username HTTP/1.1\r\nHost: localhost\r\nUser-Agent: bench\r\nContent-Length: 5\r\n\r\nalice"
)

// benchCase describes the requests that benchmarkProxy sends.
type benched struct {
	withSequence bool // assign sequence numbers to writes
	muxed        bool // send requests over a mux
	request      string
}

func benchmarkProxy(b *testing.B, what benched) {
	session := []byte("HTTP/1.1 200 OK\r\nContent-Length: 79\r\n\r\n" +
		`{"session":"00000000000000000000000000000001","slots":1024,"timeout_ms":600000}`)
	addr := rawBackend(b, func(c net.Conn, r *bufio.Reader) {
		var number, out []byte
		for {
			number = number[:0]
			body, opens, muxes := false, false, false
			for {
				line, err := r.ReadSlice('\n')
				if err != nil {
					return
				}
				body = body || bytes.HasPrefix(line, []byte("Content-Length: 5"))
				muxes = muxes || what.muxed && bytes.HasPrefix(line, []byte("GET /dengine/mux"))
				if bytes.HasPrefix(line, sequence) {
					number = append(number, line...)
				}
				opens = opens || bytes.HasPrefix(line, []byte("POST /dengine/session"))
				if len(line) == 2 {
					break
				}
			}
			if body {
				if _, err := r.Discard(5); err != nil {
					return
				}
			}

			if muxes {
				serveFrames(c, r)
				return
			}
			if out = appendAlice(out[:0], number); opens {
				out = append(out[:0], session...)
			}
			if _, err := c.Write(out); err != nil {
				return
			}
		}
	})

	cfg, leader := foreign(b, addr), addr
	if what.withSequence {
		n := startNode(b, "n1")
		n.set(func(r *healthcheck.Report) { r.Deduplicates = true })
		n.lead(2)
		cfg, leader = config(n), "n1"
		cfg.Backends[0].HTTP = addr
	}
	cfg.AccessLog = lb.AccessLogOff
	cfg.Checks.Interval = time.Hour // keep health checks out of the allocation count
	if what.muxed {
		lb.AlwaysMux(&cfg)
	}
	p := start(b, cfg)
	p.settled(b, 1, leader)
	if what.withSequence {
		p.session(b, "open")
	}

	conn, err := net.Dial("tcp", p.Addr())
	if err != nil {
		b.Fatal(err)
	}
	defer conn.Close()

	buf := make([]byte, 4096)
	exchange := func(req []byte) {
		if _, err := conn.Write(req); err != nil {
			b.Fatal(err)
		}
		for n := 0; !bytes.HasSuffix(buf[:n], []byte(`{"value":"alice"}`)); {
			m, err := conn.Read(buf[n:])
			if err != nil && err != io.EOF {
				b.Fatal(err)
			}
			n += m
		}
	}

	req := []byte(what.request)
	// Warm up. On a busy machine, the first requests may bypass the mux.
	arrived := func() bool { return !what.muxed || p.Muxed()+p.MuxedReads() > 0 }
	for n := 0; n < 100 || !arrived(); n++ {
		if exchange(req); n == 1_000_000 {
			b.Fatal("no request used a mux during the warm-up")
		}
	}

	b.ReportAllocs()
	for b.Loop() {
		exchange(req)
	}
}

// sequenceHeader is the start of the sequence number header, which nodes echo in their responses.
var sequence = []byte("Dengine-Sequence: ")

// appendResponse appends a canned node response to out. seqLine is the sequence number header to
// include, if any.
func appendAlice(out, number []byte) []byte {
	out = append(append(out, "HTTP/1.1 200 OK\r\n"...), number...)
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
	var answer, out []byte
	for {
		place, request, err := protocol.ReadFrame(frames)
		if err != nil {
			return
		}

		var number []byte
		if at := bytes.Index(request, sequence); at >= 0 {
			number = request[at:]
		}
		answer = appendAlice(answer[:0], number[:bytes.IndexByte(number, '\n')+1])
		out = binary.BigEndian.AppendUint32(out[:0], uint32(len(answer)))
		out = append(binary.BigEndian.AppendUint32(out, place), answer...)
		if _, err := c.Write(out); err != nil {
			return
		}
	}
}
