package healthcheck

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// maxReportBytes is how much of a body is read, unless it is searched for a pattern.
const maxReportBytes = 1 << 20

// An httpClient sends the requests of the checkers that use HTTP.
type httpClient struct {
	*endpoint
	header    http.Header
	transport *http.Transport
}

func newHTTPClient(e *endpoint) *httpClient {
	return &httpClient{
		endpoint: e,
		header:   must(parseHeaders(e.checks.Headers)),
		transport: &http.Transport{
			DialContext:         func(ctx context.Context, _, _ string) (net.Conn, error) { return e.dial(ctx) },
			TLSClientConfig:     e.checks.TLS,
			TLSHandshakeTimeout: longPollWait, // net/http continues a handshake after its request is cancelled
			IdleConnTimeout:     time.Minute,
			DisableCompression:  true,
		},
	}
}

// A response is an HTTP response whose body has already been read.
type response struct {
	*http.Response
	body []byte
	cut  error // why the body is incomplete, if it is

	objection string // why the body makes the check fail despite a successful status, if it does
}

func (r response) isSuccess() bool { return r.StatusCode/100 == 2 && r.objection == "" }

func (r response) isServerError() bool { return r.StatusCode >= http.StatusInternalServerError }

func (r response) isDenied() bool {
	return r.StatusCode == http.StatusUnauthorized || r.StatusCode == http.StatusForbidden
}

func (r response) fromNode() bool { return r.Header.Get(HeaderNode) != "" }

// String returns a human-readable summary of the response.
func (r response) String() string {
	text := fmt.Sprintf("%s returned %d", r.Request.URL.Path, r.StatusCode)
	if location := r.Header.Get("Location"); location != "" {
		text += fmt.Sprintf(" to %.100q", location)
	}
	if r.objection != "" {
		text += " but " + r.objection
	}
	return text
}

// get sends a GET request and reads the whole response.
func (c *httpClient) get(ctx context.Context, path string, timeout time.Duration) (response, error) {
	return c.getWith(ctx, c.scheme, path, timeout)
}

// getWith is like get, but overrides the address's scheme.
func (c *httpClient) getWith(ctx context.Context, scheme, path string, timeout time.Duration) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	url := scheme + "://" + c.addr + path
	target, _, _ := strings.Cut(url, "?") // the query differs with every long poll
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return response{}, err
	}
	req.Header = c.header.Clone()
	req.Host = c.checks.Host
	// Only reuse connections to nodes. Other servers may handle one connection at a time, or log a
	// failed TLS handshake when net/http abandons a new connection in favour of an idle one.
	req.Close = !c.checks.IsDengine()
	req.Header.Set("User-Agent", cmp.Or(req.UserAgent(), "dengine-healthcheck"))

	resp, err := c.transport.RoundTrip(req)
	if isHardFailure(err) {
		// The failure may be limited to one connection, so confirm it on a new one.
		resp, err = c.transport.RoundTrip(req)
	}
	if err != nil {
		return response{}, c.suggestHTTPS(c.wrapError(err, target, timeout))
	}
	defer resp.Body.Close()

	// net/http treats 000 to 099 and 101 as final. After a 101, the body may be the raw connection,
	// so reading it would never time out.
	if resp.StatusCode < http.StatusOK {
		return response{}, c.wrapError(fmt.Errorf("invalid status %03d for a final response", resp.StatusCode), target, timeout)
	}

	// Only a node's report has to be complete. Check scripts often end with a reset or send the
	// wrong length.
	r := response{Response: resp}
	if r.body, err = c.readBody(resp.Body); err != nil {
		r.cut = c.wrapError(err, target, timeout)
	}
	if r.fromNode() && r.cut != nil {
		return response{}, r.cut
	}
	return r, nil
}

// readBody returns as much of a body as it can, and an error if that is not all of it.
func (c *httpClient) readBody(r io.Reader) ([]byte, error) {
	limit := maxReportBytes
	if len(c.checks.PrimaryMatch)+len(c.checks.ReplicaMatch) > 0 {
		limit = MaxMatchBytes
	}

	body, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if len(body) > limit {
		return body[:limit], fmt.Errorf("the body is larger than the limit of %d MiB", limit>>20)
	}
	return body, err
}
