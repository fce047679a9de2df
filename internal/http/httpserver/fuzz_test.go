package httpserver_test

import (
	"bytes"
	"io"
	"net/http"
	"sync"
	"testing"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/test/fuzzing"
)

// FuzzServer checks that the server responds to any input or closes the connection, and that the
// standard library agrees with it on every request it accepts.
func FuzzServer(f *testing.F) {
	for _, in := range []string{
		"GET /kv/a?b=c HTTP/1.1\r\nHost: x\r\n\r\n",
		"HEAD / HTTP/1.0\r\n\r\nGET /next HTTP/1.0\r\n\r\n",
		"PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabcGET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3;a=b\r\nabc\r\n0\r\n\r\nGET /b HTTP/1.1\r\nHost: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\nTrailer: A\r\n\r\n0\r\nA: b\r\n\r\n",
		"PUT / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\na",
		"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nbody",
		"GET http://x/a?b HTTP/1.1\r\nHost: x\r\n\r\n",
		"OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n",
		"\r\nGET / HTTP/1.1\r\nHost: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: multipart/form-data; boundary=b\r\nContent-Length: 5\r\n\r\n--b--",
	} {
		f.Add([]byte(in))
	}

	var mu sync.Mutex
	var got []fuzzing.Request
	s := startServer(f, smallLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			if _, err := x.Buffer(1 << 20); err != nil {
				x.Reject(httpserver.ReadProblem(err, new(smallLimits())))
				return
			}

			mu.Lock()
			defer mu.Unlock()
			got = append(got, fuzzing.Request{
				Method: string(x.Head.Method),
				Target: string(x.Head.Target),
				Host:   string(x.Head.Host),
				Body:   bytes.Clone(x.Body),
			})
			respond(x, "fine")
		}
	})

	f.Fuzz(func(t *testing.T, in []byte) {
		if bytes.Contains(in, []byte(" /quick")) || bytes.Contains(in, []byte(" /wait")) || bytes.Contains(in, []byte(" /big")) {
			return // the test server handles these paths itself
		}
		mu.Lock()
		got = nil
		mu.Unlock()

		c := s.dial(t)
		_, _ = c.Write(in) // fails if the server has responded and closed the connection
		_ = c.CloseWrite()
		out, _ := io.ReadAll(c)
		_ = c.Close()

		mu.Lock()
		defer mu.Unlock()
		fuzzing.CheckRequests(t, in, got)
		for i, resp := range fuzzing.ParseResponses(t, in, out) {
			hasBody := resp.Request.Method != http.MethodHead
			if accepted := i < len(got); accepted {
				if resp.Status != http.StatusOK {
					t.Errorf("input %q: request #%d was accepted, but its response has status %d, want 200", in, i, resp.Status)
				}
				if hasBody && string(resp.Body) != "fine" {
					t.Errorf("input %q: request #%d was accepted, but its response has body %q, want \"fine\"", in, i, resp.Body)
				}
				continue
			}

			if resp.Status < 400 {
				t.Errorf("input %q: request #%d was rejected, but its response has status %d, want at least 400", in, i, resp.Status)
			}
			if hasBody && !bytes.Contains(resp.Body, []byte(`"error"`)) {
				t.Errorf("input %q: request #%d was rejected, but its response has body %q, want a JSON error", in, i, resp.Body)
			}
		}
	})
}
