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

// BenchmarkProxyGet measures successive GETs through the balancer. Client and backend allocate no
// memory, so all allocations are those of the balancer.
func BenchmarkProxyGet(b *testing.B) {
	benchmarkProxy(b, benched{request: shortGet})
}

// BenchmarkProxyPut measures short writes.
func BenchmarkProxyPut(b *testing.B) {
	benchmarkProxy(b, benched{request: shortPut})
}

// BenchmarkProxyPutWithSequence measures writes with sequence numbers.
func BenchmarkProxyPutWithSequence(b *testing.B) {
	benchmarkProxy(b, benched{withSequence: true, request: shortPut})
}

// BenchmarkProxyPutMuxed measures writes on a mux.
func BenchmarkProxyPutMuxed(b *testing.B) {
	benchmarkProxy(b, benched{withSequence: true, muxed: true, request: shortPut})
}

// BenchmarkProxyGetMuxed measures GETs on a mux.
func BenchmarkProxyGetMuxed(b *testing.B) {
	benchmarkProxy(b, benched{withSequence: true, muxed: true, request: shortGet})
}

// In the steady state, a request allocates no memory if the access log is off.
func TestRequestsAllocateNothing(t *testing.T) {
	if harness.Race {
		t.Skip("with the race detector, sync.Pool drops some objects")
	}
	for name, bench := range map[string]func(*testing.B){
		"GET": BenchmarkProxyGet, "GET, over a mux": BenchmarkProxyGetMuxed,
		"PUT":                         BenchmarkProxyPut,
		"PUT, with a sequence number": BenchmarkProxyPutWithSequence, "PUT, over a mux": BenchmarkProxyPutMuxed,
	} {
		r := testing.Benchmark(bench)
		if r.N == 0 {
			t.Errorf("%s: the benchmark failed", name)
		}
		allowed := int64(0)
		if strings.HasPrefix(name, "PUT") {
			allowed = 1 // fasthttp makes an io.LimitReader after each request with a body
		}
		if n := r.AllocsPerOp(); n > allowed {
			t.Errorf("%s: %d allocations of %d bytes for each request, want at most %v allocations", name, n, r.AllocedBytesPerOp(), allowed)
		}
	}
}

const (
	shortGet = "GET /kv/username HTTP/1.1\r\nHost: localhost\r\nUser-Agent: bench\r\nAccept: */*\r\n\r\n"
	shortPut = "PUT /kv/username HTTP/1.1\r\nHost: localhost\r\nUser-Agent: bench\r\nContent-Length: 5\r\n\r\nalice"
)

// benched is what a benchmark measures.
type benched struct {
	withSequence bool // writes have sequence numbers
	muxed        bool // requests use a mux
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
	cfg.Checks.Interval = time.Hour // the allocations of health checks must not count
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
	// On a busy machine, the first requests may be served in another way.
	arrived := func() bool { return !what.muxed || p.Muxed()+p.MuxedReads() > 0 }
	for n := 0; n < 100 || !arrived(); n++ {
		if exchange(req); n == 1_000_000 {
			b.Fatal("requests are not served in the way that the benchmark measures")
		}
	}
	b.ReportAllocs()
	for b.Loop() {
		exchange(req)
	}
}

// sequence is the header with a write's number, which nodes return.
var sequence = []byte("Dengine-Sequence: ")

// appendAlice appends a node's response. number is the header line with a sequence number, or empty.
func appendAlice(out, number []byte) []byte {
	out = append(append(out, "HTTP/1.1 200 OK\r\n"...), number...)
	return append(out, "Content-Type: application/json\r\nDengine-Node: n1\r\nDengine-Index: 12345\r\nContent-Length: 17\r\n\r\n"+`{"value":"alice"}`...)
}

// serveFrames sends the same response to all requests on a mux.
func serveFrames(c net.Conn, r *bufio.Reader) {
	if _, err := io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+protocol.Mux+"\r\n\r\n"); err != nil {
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
