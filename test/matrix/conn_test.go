package matrix

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/harness"
)

// A request is an HTTP request together with the way it is framed.
type request struct {
	line    string   // method and target, such as "GET /kv/a"
	headers []string // each in the form "Name: value"
	body    string
	framing framing
	status  int // the expected status; if zero, 200
}

type framing int

const (
	contentLength framing = iota
	chunked
	expectContinue // the body is sent only after 100 Continue
	http10
	closing // Connection: close
)

func req(line string, headers ...string) request { return request{line: line, headers: headers} }

func (r request) with(body string) request { r.body = body; return r }
func (r request) as(f framing) request     { r.framing = f; return r }
func (r request) wants(status int) request { r.status = status; return r }

func (r request) method() string { return strings.Fields(r.line)[0] }

var (
	readRE     = regexp.MustCompile(`^(GET |HEAD |POST /kv/get\b)`)
	positionRE = regexp.MustCompile(`[?&]since=[^&]`)
)

func (r request) isRead() bool      { return readRE.MatchString(r.line) }
func (r request) hasPosition() bool { return positionRE.MatchString(r.line) }

// encode returns the request's wire form.
func (r request) encode(token string) (head, body string) {
	version, body := "HTTP/1.1", r.body
	headers := append([]string{"Host: localhost"}, r.headers...)
	if token != "" {
		headers = append(headers, "Authorization: Bearer "+token)
	}

	switch r.framing {
	case chunked:
		first, second := body[:len(body)/2], body[len(body)/2:]
		body = fmt.Sprintf("%x\r\n%s\r\n%x\r\n%s\r\n0\r\n\r\n", len(first), first, len(second), second)
		headers = append(headers, "Transfer-Encoding: chunked")
	case expectContinue:
		headers = append(headers, "Expect: 100-continue")
	case http10:
		version = "HTTP/1.0"
	case closing:
		headers = append(headers, "Connection: close")
	}
	if r.framing != chunked && body != "" {
		headers = append(headers, fmt.Sprint("Content-Length: ", len(body)))
	}

	return r.line + " " + version + "\r\n" + strings.Join(headers, "\r\n") + "\r\n\r\n", body
}

// A response is a complete response with the expected status.
type response struct {
	header http.Header
	body   string
}

// A symptom is the way in which a request failed.
type symptom string

const (
	errorStatus symptom = "error status"
	noResponse  symptom = "no response"
	cutOff      symptom = "response cut off"
	stuck       symptom = "still waiting for a response"
	stuckInBody symptom = "still waiting for the rest of the response"
	timedOut    symptom = "timed out"
	wrongResult symptom = "wrong result"

	stale           symptom = "stream is not current"
	endedNeedlessly symptom = "stream ended on a healthy node"
)

// symptomOf returns timedOut if err means that the client gave up waiting, and otherwise fallback.
func symptomOf(err error, fallback symptom) symptom {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return timedOut
	}
	return fallback
}

// A failure describes a failed request.
type failure struct {
	symptom    symptom
	detail     string
	status     int           // set for errorStatus
	request    request       // set if the response had an unexpected status
	took       time.Duration // how long the step had been running
	notApplied bool          // the response says that the write was not applied
}

func (f *failure) Error() string { return fmt.Sprintf("%s: %s", f.symptom, f.detail) }

// An endpoint is an address and the credentials to use with it.
type endpoint struct {
	addr  string
	tls   *tls.Config // nil for plaintext
	token string
}

// A conn is an HTTP client with one connection at a time. Unlike net/http, it never retries, and it
// can send pipelined and HTTP/1.0 requests.
type conn struct {
	endpoint
	onSend func(request) // if not nil, called for every request

	// These fields may be read by other goroutines.
	inFlight atomic.Bool
	inBody   atomic.Bool // the headers of the response have arrived

	socket net.Conn // nil until the next request
	reader *bufio.Reader
}

// do sends a request and returns its response. Any error is a *failure.
func (c *conn) do(r request) (response, error) {
	responses, err := c.pipeline(r)
	if err != nil {
		return response{}, err
	}
	return responses[0], nil
}

// pipeline sends all the requests and then reads their responses. Any error is a *failure.
func (c *conn) pipeline(requests ...request) ([]response, error) {
	defer c.inFlight.Store(false)
	if err := c.send(requests); err != nil {
		c.close()
		return nil, &failure{symptom: symptomOf(err, noResponse), detail: err.Error()}
	}

	var responses []response
	for _, r := range requests {
		resp, err := c.receive(r)
		if err != nil {
			c.close()
			return nil, err
		}
		responses = append(responses, resp)
	}
	return responses, nil
}

func (c *conn) send(requests []request) error {
	if err := c.connect(); err != nil {
		return err
	}
	if err := c.socket.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		return err
	}
	c.inFlight.Store(true)

	var pending string
	for _, r := range requests {
		if c.onSend != nil {
			c.onSend(r)
		}
		head, body := r.encode(c.token)
		pending += head
		if r.framing == expectContinue {
			if err := c.awaitContinue(pending); err != nil {
				return err
			}
			pending = ""
		}
		pending += body
	}

	_, err := io.WriteString(c.socket, pending)
	return err
}

func (c *conn) awaitContinue(head string) error {
	if _, err := io.WriteString(c.socket, head); err != nil {
		return err
	}
	resp, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusContinue {
		return fmt.Errorf("status = %d, want 100", resp.StatusCode)
	}
	return nil
}

func (c *conn) receive(r request) (response, error) {
	if c.socket == nil {
		return response{}, &failure{symptom: noResponse, detail: "the previous response closed the connection"}
	}
	resp, err := http.ReadResponse(c.reader, &http.Request{Method: r.method()})
	if err != nil {
		return response{}, &failure{symptom: symptomOf(err, noResponse), detail: err.Error()}
	}

	c.inBody.Store(true)
	defer c.inBody.Store(false)
	var body strings.Builder
	body.Grow(int(max(resp.ContentLength, 0)))
	if _, err := io.Copy(&body, resp.Body); err != nil {
		return response{}, &failure{symptom: symptomOf(err, cutOff), detail: fmt.Sprintf("%v after %d bytes", err, body.Len())}
	}
	if resp.Close {
		c.close()
	}

	if resp.StatusCode != cmp.Or(r.status, http.StatusOK) {
		return response{}, &failure{
			symptom:    errorStatus,
			detail:     fmt.Sprintf("%d %.300s", resp.StatusCode, strings.TrimSpace(body.String())),
			status:     resp.StatusCode,
			request:    r,
			notApplied: resp.Header.Get(protocol.HeaderOutcome) == string(protocol.NotApplied),
		}
	}
	return response{resp.Header, body.String()}, nil
}

func (c *conn) connect() error {
	if c.socket != nil {
		return nil
	}
	socket, err := net.Dial("tcp", c.addr)
	if err != nil {
		return err
	}

	if c.tls != nil {
		socket = tls.Client(socket, c.tls)
	}
	c.socket, c.reader = socket, bufio.NewReader(socket)
	return nil
}

func (c *conn) close() {
	if c.socket != nil {
		c.socket.Close()
		c.socket = nil
	}
}
