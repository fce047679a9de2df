package httpmsg

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math"
	"regexp"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/valyala/fasthttp"
)

// Each case maps a backend's response headers to what the client should receive. On its own,
// fasthttp would accept all the rejected responses and keep only the last Content-Encoding.
func TestOnlyValidResponseHeadersAreForwarded(t *testing.T) {
	t.Parallel()
	const ok = "HTTP/1.1 200 OK\r\n"
	const rejected = ""

	for in, want := range map[string]string{
		ok + "x-b: 1\r\nX-A: 2\r\nx-b: 3\r\nContent-Length: 0\r\n":                     ok + "Content-Length: 0\r\nx-b: 1\r\nX-A: 2\r\nx-b: 3\r\n",
		ok + "Content-Encoding: gzip\r\ncontent-encoding: br\r\nContent-Length: 0\r\n": ok + "Content-Encoding: gzip, br\r\nContent-Length: 0\r\n",
		ok + "Set-Cookie: a=b\r\nSet-Cookie: a=c\r\nConnection: close, X\r\nX: 1\r\n":  ok + "Set-Cookie: a=b\r\nSet-Cookie: a=c\r\n",
		"HTTP/1.0 299 Well Done\r\n":                                                   "HTTP/1.1 299 Well Done\r\n",
		ok + "A: b\r\n c\r\n":                                                          rejected,
		ok + "A: b\nC: d\r\n":                                                          rejected,
		ok + "Content-Length : 1\r\n":                                                  rejected,
		ok + "A B: c\r\n":                                                              rejected,
		ok + "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n":                     rejected,
		"HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n":                            rejected,
		"HTTP/2.0 200 OK\r\n":                                                          rejected,
		"HTTP/1.1 600 OK\r\n":                                                          rejected,
		"HTTP/1.1 099 OK\r\n":                                                          rejected,
		"HTTP/1.1 000 OK\r\n":                                                          rejected,
		"HTTP/1.1  000\r\n":                                                            rejected,
		"HTTP/1.1 200 O\x01K\r\n":                                                      rejected,
	} {
		var r Response
		err := r.Read(bufio.NewReader(strings.NewReader(in+"\r\n")), Expectation{}, nil)
		if want == rejected {
			if !errors.Is(err, ErrBadResponse) {
				t.Errorf("%q: error = %v, want ErrBadResponse", in, err)
			}
			continue
		}
		if err != nil {
			t.Errorf("Read(%q): %v", in, err)
			continue
		}

		var out fasthttp.ResponseHeader
		out.DisableNormalizing()
		r.CopyTo(&out, Overrides{})
		got := regexp.MustCompile("Date: .*\r\n").ReplaceAllString(out.String(), "")
		if got != want+"\r\n" {
			t.Errorf("%q was forwarded as %q, want %q", in, got, want+"\r\n")
		}
	}
}

// The backend keeps the connection open, so any attempt to read more would hang.
func TestInvalidResponseIsRejectedWithoutWaitingForMore(t *testing.T) {
	t.Parallel()
	errWouldHang := errors.New("waited for more")
	for in, want := range map[string]error{
		"HTTP/1.1 200 OK\nContent-Length: 2\n\nhi":       ErrBadResponse,
		"HTTP/1.1 200 OK\r\nContent-Length: 2\n\r\nhi":   ErrBadResponse,
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\nhi":   ErrBadResponse,
		"HTTP/1.1 200 OK\rContent-Length: 2\r\rhi":       ErrBadResponse,
		"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 \n\n": ErrBadResponse,
		"-ERR unknown command\r\n":                       ErrBadResponse,
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r":     errWouldHang,
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n\n": nil,
	} {
		for _, source := range []io.Reader{strings.NewReader(in), iotest.OneByteReader(strings.NewReader(in))} {
			var r Response
			err := r.Read(bufio.NewReader(io.MultiReader(source, iotest.ErrReader(errWouldHang))), Expectation{}, nil)
			if !errors.Is(err, want) {
				t.Errorf("%q: error = %v, want %v", in, err, want)
			}
		}
	}
}

func TestKeepAliveTimeoutIsParsed(t *testing.T) {
	t.Parallel()
	var r Response // reused, as it is between requests
	for _, tt := range []struct {
		value    string
		timeout  time.Duration
		reusable bool
	}{
		{"timeout=5", 5 * time.Second, true},
		{"max=100", 0, true},
		{`max=100, Timeout = "2"`, 2 * time.Second, true},
		{"timeout=-1", 0, true},
		{"timeout=0", 0, false},
		{"timeout=99999999999999", math.MaxInt32 * time.Second, true},
	} {
		in := "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nkeep-alive: " + tt.value + "\r\n\r\n"
		if err := r.Read(bufio.NewReader(strings.NewReader(in)), Expectation{}, nil); err != nil {
			t.Fatalf("Read(%q): %v", in, err)
		}
		if r.IdleTimeout != tt.timeout {
			t.Errorf("%s: IdleTimeout = %v, want %v", tt.value, r.IdleTimeout, tt.timeout)
		}
		if r.KeepAlive != tt.reusable {
			t.Errorf("%s: KeepAlive = %v, want %v", tt.value, r.KeepAlive, tt.reusable)
		}
	}
}

func FuzzResponseHead(f *testing.F) {
	f.Add([]byte("HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close, X\r\nX: y\r\n\r\n"))
	f.Add([]byte("HTTP/1.0 304 \r\nTransfer-Encoding: chunked\r\n\r\n"))

	f.Fuzz(func(t *testing.T, b []byte) {
		var r Response
		if err := r.Read(bufio.NewReader(bytes.NewReader(b)), Expectation{}, nil); err != nil {
			return
		}

		if r.Status < 200 || r.Status > 599 {
			t.Errorf("%q: Status = %d, want 200 to 599", b, r.Status)
		}
		if r.Length < http1.Unframed {
			t.Errorf("response %q: Length = %d, want a byte count or one of the constants Chunked and Unframed", b, r.Length)
		}
		if r.Length == http1.Unframed && r.KeepAlive {
			t.Errorf("response %q: KeepAlive = true, want false because closing the connection ends the body", b)
		}
	})
}
