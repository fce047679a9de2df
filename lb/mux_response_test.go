package lb_test

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb"
)

// A muxResponder returns the raw bytes that a node sends in response to a request on the given mux
// stream.
type muxResponder func(stream uint32, request *http.Request) []byte

func frame(stream uint32, resp string) []byte {
	b := binary.BigEndian.AppendUint32(nil, uint32(len(resp)))
	return append(binary.BigEndian.AppendUint32(b, stream), resp...)
}

func validResponse(r *http.Request) string {
	return fmt.Sprintf("HTTP/1.1 200 OK\r\nDengine-Node: n1\r\nDengine-Sequence: %s\r\nContent-Length: %d\r\n\r\n%s",
		r.Header.Get("Dengine-Sequence"), len(r.URL.Path), r.URL.Path)
}

// startMuxLeader starts a leader that uses first to respond to the first muxed write and responds
// correctly after that. It also returns a counter of muxed writes.
func startMuxLeader(t *testing.T, first muxResponder) (*fakeNode, *atomic.Int64) {
	t.Helper()
	var muxedWrites atomic.Int64
	dc := startDedupCluster(t)
	n := dc.nodes[0]
	n.http = rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			req, _, err := readRequest(r)
			if err != nil {
				return
			}
			if req.Header.Get("Upgrade") != "" {
				break
			}

			resp := validResponse(req)
			if req.URL.Path == "/dengine/session" {
				body := `{"session":"00000000000000000000000000000001","slots":1024,"timeout_ms":600000}`
				resp = fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
			}
			if _, err := c.Write([]byte(resp)); err != nil {
				return
			}
		}

		const upgraded = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: dengine-mux\r\n\r\n"
		if _, err := c.Write([]byte(upgraded)); err != nil {
			return
		}

		frames := protocol.NewFrameReader(r)
		for {
			stream, block, err := protocol.ReadFrame(frames)
			if err != nil {
				return
			}
			req, err := http.ReadRequest(bufio.NewReader(strings.NewReader(string(block))))
			if err != nil {
				t.Error(err)
				return
			}

			out := frame(stream, validResponse(req))
			if muxedWrites.Add(1) == 1 {
				out = first(stream, req)
			}
			if _, err := c.Write(out); err != nil {
				return
			}
		}
	})
	return n, &muxedWrites
}

// If a muxed response is on the wrong stream, belongs to another request or is incomplete, the
// balancer closes the mux and replays the write.
func TestMultiplexedWriteIsReplayedAfterInvalidResponse(t *testing.T) {
	t.Parallel()
	for name, first := range map[string]muxResponder{
		"wrong stream":        func(bal uint32, r *http.Request) []byte { return frame(bal+1, validResponse(r)) },
		"stream out of range": func(bal uint32, r *http.Request) []byte { return frame(protocol.MaxStreams, validResponse(r)) },
		"wrong sequence number": func(bal uint32, r *http.Request) []byte {
			r.Header.Set("Dengine-Sequence", "999")
			return frame(bal, validResponse(r))
		},
		"response to a read": func(bal uint32, r *http.Request) []byte {
			return frame(bal, "HTTP/1.1 200 OK\r\nDengine-Node: n1\r\nContent-Length: 2\r\n\r\nno")
		},
		"two responses": func(bal uint32, r *http.Request) []byte { return frame(bal, validResponse(r)+validResponse(r)) },
		"truncated body": func(bal uint32, r *http.Request) []byte {
			return frame(bal, validResponse(r)[:len(validResponse(r))-1])
		},
		"partial headers": func(bal uint32, r *http.Request) []byte { return frame(bal, "HTTP/1.1 200 OK\r\n") },
		"interim":         func(bal uint32, r *http.Request) []byte { return frame(bal, "HTTP/1.1 103 Early Hints\r\n\r\n") },
		"no length":       func(bal uint32, r *http.Request) []byte { return frame(bal, "HTTP/1.1 200 OK\r\n\r\n"+r.URL.Path) },
		"chunked": func(bal uint32, r *http.Request) []byte {
			return frame(bal, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
		},
		"unframed":    func(uint32, *http.Request) []byte { return []byte("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n") },
		"empty frame": func(bal uint32, _ *http.Request) []byte { return frame(bal, "") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, muxedWrites := startMuxLeader(t, first)
			cfg := config(n)
			lb.AlwaysMux(&cfg)
			bal := startBalancer(t, cfg)
			bal.waitForView(t, 1, "n1")
			bal.waitForSession(t, "open")

			c := client(t)
			for i := 0; muxedWrites.Load() < 3; i++ {
				path := fmt.Sprintf("/kv/%d", i)
				if r := do(t, c, "PUT", bal.url(path), "x"); r.status != 200 || r.body != path {
					t.Fatalf("%s: got %+v, want status 200 with the path as its body", path, r)
				}
				if i > 10_000 {
					t.Fatal("fewer than 3 of 10,000 writes used a multiplexed connection")
				}
			}

			s := bal.Status().Session
			wantAtLeast(t, "unanswered writes", s.UnansweredWrites, 1)
			wantAtLeast(t, "number of write replays", s.Replays, 1)
		})
	}
}
