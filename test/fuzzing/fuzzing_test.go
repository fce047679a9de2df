package fuzzing_test

import (
	"bufio"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/fuzzing"
)

func TestParserConsumesExactlyOneRequest(t *testing.T) {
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
		req, err := fuzzing.ReadRequest(r)
		if !errors.Is(err, want.err) {
			t.Errorf("ReadRequest(%q): error = %v, want %v", in, err, want.err)
			continue
		}
		if err != nil {
			continue
		}

		if req.Target != want.target {
			t.Errorf("ReadRequest(%q): target = %q, want %q", in, req.Target, want.target)
		}
		if string(req.Body) != want.body {
			t.Errorf("ReadRequest(%q): body = %q, want %q", in, req.Body, want.body)
		}
		if req.Host != "x" {
			t.Errorf("ReadRequest(%q): host = %q, want %q", in, req.Host, "x")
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
type fakeT struct {
	testing.TB
	failed bool
}

func (r *fakeT) Helper()               {}
func (r *fakeT) Errorf(string, ...any) { r.failed = true }

// CheckRequests must fail if a server mistakes a request's body for another request.
func TestRequestSmugglingIsDetected(t *testing.T) {
	t.Parallel()
	in := []byte("PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: 32\r\n\r\nGET /b HTTP/1.1\r\nHost: x\r\n\r\n....")
	complete := fuzzing.Request{Method: "PUT", Target: "/a", Host: "x", Body: in[len(in)-32:]}
	truncated := complete
	truncated.Body = nil

	for _, c := range []struct {
		got      []fuzzing.Request
		wantFail bool
	}{
		{[]fuzzing.Request{complete}, false},
		{[]fuzzing.Request{truncated, {Method: "GET", Target: "/b", Host: "x"}}, true},
		{[]fuzzing.Request{complete, {Method: "GET", Target: "/b", Host: "x"}}, true},
	} {
		r := new(fakeT)
		if fuzzing.CheckRequests(r, in, c.got); r.failed != c.wantFail {
			t.Errorf("parsing the input as %+v counts as request smuggling: got %v, want %v", c.got, r.failed, c.wantFail)
		}
	}
}
