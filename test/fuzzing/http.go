// Package fuzzing has helpers for the fuzz targets of several packages: a connection in memory, a strict reader of HTTP
// as a reference, and the rules that every program's settings file must follow. Only tests import it.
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
)

// ErrMalformed means that the data is not valid HTTP, as opposed to incomplete.
var ErrMalformed = errors.New("not valid HTTP")

// maxHead is the limit for the head of a request, in bytes.
const maxHead = 1 << 20

// Request is an HTTP request as a reader has parsed it.
type Request struct {
	Method string
	Target string // path and query, or *
	Host   string
	Header http.Header // without Host
	Body   []byte
}

// ReadRequest reads one request with the parser of the standard library. An error
// wraps ErrMalformed, or comes from the connection: io.EOF if there was no request, or io.ErrUnexpectedEOF if the
// request was incomplete.
func ReadRequest(r *bufio.Reader) (Request, error) {
	head, err := readHead(r)
	if err != nil {
		return Request{}, err
	}
	method, rest, _ := strings.Cut(head, " ")
	line, fields, _ := strings.Cut(rest, "\n")
	i := strings.LastIndexByte(line, ' ')
	if i <= 0 || strings.ContainsFunc(line[:i], func(c rune) bool { return c <= ' ' || c == 0x7f }) {
		return Request{}, fmt.Errorf("%w: request line of %q", ErrMalformed, head)
	}
	q := Request{Method: method, Target: pathOf(line[:i])}
	parsed, err := http.ReadRequest(bufio.NewReader(strings.NewReader(method + " / " + line[i+1:] + "\n" + fields)))
	if err != nil {
		return q, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	q.Host, q.Header = parsed.Host, parsed.Header
	q.Body, err = readBody(r, parsed)
	return q, err
}

// pathOf returns the path and query of a target, which may be a URL.
func pathOf(target string) string {
	_, rest, ok := strings.Cut(target, "://")
	if target[0] == '/' || !ok {
		return target
	}
	_, path, ok := strings.Cut(rest, "/")
	if host, query, asks := strings.Cut(rest, "?"); asks && !strings.Contains(host, "/") {
		return "/?" + query
	}
	if !ok {
		return "/"
	}
	return "/" + path
}

// readHead reads up to and including the first empty line.
func readHead(r *bufio.Reader) (string, error) {
	var head strings.Builder
	for {
		line, err := r.ReadString('\n')
		head.WriteString(line)
		switch {
		case err == io.EOF && head.Len() > 0:
			return "", io.ErrUnexpectedEOF
		case err != nil:
			return "", err
		case line == "\r\n" || line == "\n":
			return head.String(), nil
		case head.Len() > maxHead:
			return "", fmt.Errorf("%w: a head of more than %d bytes", ErrMalformed, maxHead)
		}
	}
}

// readBody reads the body that the head describes.
func readBody(r *bufio.Reader, q *http.Request) ([]byte, error) {
	if len(q.TransferEncoding) == 0 {
		body, err := io.ReadAll(io.LimitReader(r, q.ContentLength))
		if err == nil && int64(len(body)) < q.ContentLength {
			err = io.ErrUnexpectedEOF
		}
		return body, err
	}
	body, err := io.ReadAll(httputil.NewChunkedReader(r))
	for line := "."; err == nil && line != "\r\n" && line != "\n"; { // the trailers, and the empty line after them
		line, err = r.ReadString('\n')
	}
	if err == io.EOF { // the last chunk has arrived, so the body is complete (RFC 9112, section 8)
		err = nil
	}
	var network net.Error
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.As(err, &network) {
		err = fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return body, err
}

// Understood checks that the requests that a server has accepted are those that ReadRequest finds in its input.
// Otherwise, a proxy in front of the server could interpret the input differently. Requests after the first malformed
// one are not compared.
func Understood(t testing.TB, in []byte, got []Request) {
	t.Helper()
	r := bufio.NewReader(bytes.NewReader(in))
	for i, g := range got {
		want, err := ReadRequest(r)
		switch {
		case errors.Is(err, ErrMalformed):
			return
		case err != nil:
			t.Errorf("%q: the server accepted request %d, which does not exist: %+v; %v", in, i, g, err)
			return
		case g.Method != want.Method || g.Target != want.Target || !strings.EqualFold(g.Host, want.Host) || !bytes.Equal(g.Body, want.Body):
			t.Errorf("%q: the server parsed request %d as %+v, want %+v", in, i, g, want)
			return
		}
	}
}

// Answer is an HTTP response and its request.
type Answer struct {
	To     Request
	Status int
	Header http.Header
	Body   []byte
}

// ReadAnswer reads the response to a request with this method, and skips interim responses. If the body is incomplete,
// ReadAnswer returns the received part with the error.
func ReadAnswer(r *bufio.Reader, method string) (Answer, error) {
	for {
		resp, err := http.ReadResponse(r, &http.Request{Method: method})
		if err != nil {
			return Answer{}, err
		}
		body, err := io.ReadAll(resp.Body)
		if err == nil && resp.StatusCode < 200 && resp.StatusCode != http.StatusSwitchingProtocols {
			continue
		}
		return Answer{Status: resp.StatusCode, Header: resp.Header, Body: body}, err
	}
}

// Answers parses out, the output of a server for the input in: it must consist of one valid response for each request,
// in order. Answers returns the responses to requests that ReadRequest accepts. For the first malformed request, only
// the head of the response is read, since the request may have been a HEAD. Later responses are ignored.
func Answers(t testing.TB, in, out []byte) []Answer {
	t.Helper()
	sent, got := bufio.NewReader(bytes.NewReader(in)), bufio.NewReader(bytes.NewReader(out))
	var all []Answer
	for {
		if _, err := got.Peek(1); err != nil {
			return all
		}
		q, errSent := ReadRequest(sent)
		if errSent != nil {
			q.Method = http.MethodHead
		}
		a, err := ReadAnswer(got, q.Method)
		switch {
		case err != nil:
			t.Errorf("%q: response %d of %q: %v", in, len(all)+1, out, err)
			return all
		case errSent != nil:
			return all
		}
		a.To = q
		all = append(all, a)
		if q.Method == http.MethodHead && a.Status >= 400 {
			return all // a server that rejects the head may send a body, and then closes the connection
		}
	}
}
