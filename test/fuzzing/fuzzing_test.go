package fuzzing_test

import (
	"bufio"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/fuzzing"
)

func TestReadRequest(t *testing.T) {
	t.Parallel()
	const next = "GET /next HTTP/1.1\r\nHost: x\r\n\r\n"
	for in, want := range map[string]struct {
		target, body string
		err          error
	}{
		next: {target: "/next"},
		"PUT /a%zz HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc" + next: {target: "/a%zz", body: "abc"},
		"PUT /a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3;e\r\nabc\r\n0\r\nT: v\r\n\r\n" + next: {
			target: "/a", body: "abc",
		},
		"":                          {err: io.EOF},
		"GET / HTTP":                {err: io.ErrUnexpectedEOF},
		"GET / /a HTTP/1.1\r\n\r\n": {err: fuzzing.ErrMalformed},
		"PUT / HTTP/1.1\r\nContent-Length: 3\r\n\r\nab":                {err: io.ErrUnexpectedEOF},
		"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc": {err: io.ErrUnexpectedEOF},
		"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n":    {err: fuzzing.ErrMalformed},
	} {
		r := bufio.NewReader(strings.NewReader(in))
		q, err := fuzzing.ReadRequest(r)
		if !errors.Is(err, want.err) {
			t.Errorf("ReadRequest(%q): error = %v, want %v", in, err, want.err)
			continue
		}
		if err != nil {
			continue
		}

		if q.Target != want.target {
			t.Errorf("ReadRequest(%q): target = %q, want %q", in, q.Target, want.target)
		}
		if string(q.Body) != want.body {
			t.Errorf("ReadRequest(%q): body = %q, want %q", in, q.Body, want.body)
		}
		if q.Host != "x" {
			t.Errorf("ReadRequest(%q): host = %q, want %q", in, q.Host, "x")
		}

		wantRest := next
		if in == next {
			wantRest = ""
		}
		if rest, _ := io.ReadAll(r); string(rest) != wantRest {
			t.Errorf("ReadRequest(%q): unread input = %q, want %q", in, rest, wantRest)
		}
	}
}

// fakeT is a testing.TB that records failures instead of reporting them.
type recorder struct {
	testing.TB
	failed bool
}

func (r *recorder) Helper()               {}
func (r *recorder) Errorf(string, ...any) { r.failed = true }

// CheckRequests must fail if a server mistakes a request's body for another request.
func TestUnderstoodDetectsASmuggledRequest(t *testing.T) {
	t.Parallel()
	in := []byte("PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: 32\r\n\r\nGET /b HTTP/1.1\r\nHost: x\r\n\r\n....")
	whole := fuzzing.Request{Method: "PUT", Target: "/a", Host: "x", Body: in[len(in)-32:]}
	short := whole
	short.Body = nil

	for _, c := range []struct {
		got  []fuzzing.Request
		fail bool
	}{
		{[]fuzzing.Request{whole}, false},
		{[]fuzzing.Request{short, {Method: "GET", Target: "/b", Host: "x"}}, true},
		{[]fuzzing.Request{whole, {Method: "GET", Target: "/b", Host: "x"}}, true},
	} {
		r := new(recorder)
		if fuzzing.Understood(r, in, c.got); r.failed != c.fail {
			t.Errorf("CheckRequests(%+v): failed = %v, want %v", c.got, r.failed, c.fail)
		}
	}
}
