// Package fuzzing provides helpers shared by fuzz targets: an in-memory connection, a strict
// reference parser for HTTP, and checks that apply to every program's settings file. It is only
// imported by tests.
package fuzzing

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// ErrMalformed means that the data is not valid HTTP, as opposed to incomplete.
var ErrMalformed = errors.New("not valid HTTP")

// maxHeaderBytes limits the size of a request's headers.
const maxHeaderBytes = 1 << 20

// A Request is a parsed HTTP request.
type Request struct {
	Method string
	Target string // path and query, or *
	Host   string
	Header http.Header // excludes Host
	Body   []byte
}

// ReadRequest reads one request using the standard library's parser. If the request is invalid, the
// error wraps ErrMalformed. Other errors come from the connection: io.EOF if there was no request,
// or io.ErrUnexpectedEOF if it was truncated.
func ReadRequest(r *bufio.Reader) (Request, error) {
	header, err := readHeader(r)
	if err != nil {
		return Request{}, err
	}

	method, rest, _ := strings.Cut(header, " ")
	line, fields, _ := strings.Cut(rest, "\n")
	i := strings.LastIndexByte(line, ' ')
	if i <= 0 || strings.ContainsFunc(line[:i], func(c rune) bool { return c <= ' ' || c == 0x7f }) {
		return Request{}, fmt.Errorf("%w: bad request line in %q", ErrMalformed, header)
	}

	req := Request{Method: method, Target: pathAndQuery(line[:i])}
	parsed, err := http.ReadRequest(bufio.NewReader(strings.NewReader(method + " / " + line[i+1:] + "\n" + fields)))
	if err != nil {
		return req, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	req.Host, req.Header = parsed.Host, parsed.Header
	req.Body, err = readBody(r, parsed)
	return req, err
}

// pathAndQuery returns the path and query of a request target, which may be an absolute URL.
func pathAndQuery(target string) string {
	_, rest, ok := strings.Cut(target, "://")
	if target[0] == '/' || !ok {
		return target
	}

	_, path, ok := strings.Cut(rest, "/")
	if host, query, hasQuery := strings.Cut(rest, "?"); hasQuery && !strings.Contains(host, "/") {
		return "/?" + query
	}
	if !ok {
		return "/"
	}
	return "/" + path
}

// readHeader reads up to and including the first empty line.
func readHeader(r *bufio.Reader) (string, error) {
	var header strings.Builder
	for {
		line, err := r.ReadString('\n')
		header.WriteString(line)
		switch {
		case err == io.EOF && header.Len() > 0:
			return "", io.ErrUnexpectedEOF
		case err != nil:
			return "", err
		case line == "\r\n" || line == "\n":
			return header.String(), nil
		case header.Len() > maxHeaderBytes:
			return "", fmt.Errorf("%w: headers exceed %d bytes", ErrMalformed, maxHeaderBytes)
		}
	}
}

// readBody reads a request body from r, using the framing specified by req's headers.
func readBody(r *bufio.Reader, req *http.Request) ([]byte, error) {
	if len(req.TransferEncoding) == 0 {
		body, err := io.ReadAll(io.LimitReader(r, req.ContentLength))
		if err != nil {
			return body, err
		}
		if int64(len(body)) < req.ContentLength {
			return body, io.ErrUnexpectedEOF
		}
		return body, nil
	}

	body, err := io.ReadAll(httputil.NewChunkedReader(r))
	for line := "."; err == nil && line != "\r\n" && line != "\n"; { // skip the trailers and the final blank line
		line, err = r.ReadString('\n')
	}
	if err == io.EOF { // the last chunk has arrived, so the body is complete (RFC 9112, section 8)
		err = nil
	}

	var netErr net.Error
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.As(err, &netErr) {
		err = fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return body, err
}

// CheckRequests verifies that a server parsed its input into the same requests as ReadRequest does.
// Any difference means that a proxy in front of the server could interpret the input differently.
// The comparison stops at the first malformed request.
func CheckRequests(t testing.TB, in []byte, got []Request) {
	t.Helper()
	r := bufio.NewReader(bytes.NewReader(in))
	for i, g := range got {
		want, err := ReadRequest(r)
		switch {
		case errors.Is(err, ErrMalformed):
			return
		case err != nil:
			t.Errorf("input %q: server accepted request %d (%+v), but the reference parser returned %v", in, i, g, err)
			return
		}

		if diff := cmp.Diff(want.normalized(), g.normalized()); diff != "" {
			t.Errorf("input %q: server parsed request %d incorrectly (-want +got):\n%s", in, i, diff)
			return
		}
	}
}

// normalized returns r without the details on which two correct parsers may differ.
func (r Request) normalized() Request {
	return Request{Method: r.Method, Target: r.Target, Host: strings.ToLower(r.Host), Body: append([]byte{}, r.Body...)}
}

// A Response is an HTTP response, together with the request that it answers.
type Response struct {
	Request Request
	Status  int
	Header  http.Header
	Body    []byte
}

// ReadResponse reads the response to a request with the given method, skipping interim responses.
// If the body is truncated, it returns the partial body along with the error.
func ReadResponse(r *bufio.Reader, method string) (Response, error) {
	for {
		resp, err := http.ReadResponse(r, &http.Request{Method: method})
		if err != nil {
			return Response{}, err
		}
		body, err := io.ReadAll(resp.Body)
		if err == nil && resp.StatusCode < 200 && resp.StatusCode != http.StatusSwitchingProtocols {
			continue
		}
		return Response{Status: resp.StatusCode, Header: resp.Header, Body: body}, err
	}
}

// ParseResponses parses a server's output, which must contain one valid response per request in the
// input, in order. It returns the responses to the requests that ReadRequest accepts.
//
// For the first malformed request, only the response headers are read, since it may have been a
// HEAD request. Any later responses are ignored.
func ParseResponses(t testing.TB, in, out []byte) []Response {
	t.Helper()
	sent, got := bufio.NewReader(bytes.NewReader(in)), bufio.NewReader(bytes.NewReader(out))
	var all []Response
	for {
		if _, err := got.Peek(1); err != nil {
			return all
		}

		req, reqErr := ReadRequest(sent)
		if reqErr != nil {
			req.Method = http.MethodHead
		}
		resp, err := ReadResponse(got, req.Method)
		switch {
		case err != nil:
			t.Errorf("input %q: cannot parse response %d in %q: %v", in, len(all)+1, out, err)
			return all
		case reqErr != nil:
			return all
		}

		resp.Request = req
		all = append(all, resp)
		if req.Method == http.MethodHead && resp.Status >= 400 {
			// If the server rejected the headers, it may send a body before closing the connection.
			return all
		}
	}
}
