package message

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

const (
	// ShortRequest is the longest request body that is sent together with the head.
	ShortRequest = 16 << 10
	// ShortResponse is the longest response body that is read completely before it is sent, so that
	// the connection to the backend is free sooner.
	ShortResponse = 64 << 10
)

var (
	// ErrBadResponse means that a backend's response is not valid HTTP/1.1, or that two readers
	// could understand it differently.
	ErrBadResponse = errors.New("response is not valid HTTP/1.1")
	// ErrLongHead means that the head of a response is longer than Limits.HeaderBytes.
	ErrLongHead = errors.New("the response headers exceed --max-header")
)

// badResponse returns ErrBadResponse with the part of the response that is wrong.
func badResponse(detail string) error { return fmt.Errorf("%w: %s", ErrBadResponse, detail) }

// Response is the head of a backend's response. It keeps its buffers between responses.
type Response struct {
	Status     int
	Length     int    // of the body: a number of bytes, http1.Chunked or http1.Unframed
	KeepsAlive bool   // the connection can be used again after the body
	Upgrade    []byte // the new protocol of the connection, if Status is 101

	// What a dengine node reports.
	IsFromNode bool
	Outcome    protocol.Outcome
	Sequence   uint64 // of the write that the state machine has decided; 0: none
	Operations int    // number of reads or writes in a batch; 0 for other requests

	parsed  fasthttp.ResponseHeader
	chunks  http1.ChunkReader
	options options
	codings []byte // all values of Content-Encoding

	message bytes.Reader  // for ReadMessage
	reader  *bufio.Reader // of message
}

// Expectation is what a request allows its response to be.
type Expectation struct {
	IsHead    bool // the response has no body, whatever its headers say
	MaySwitch bool // the response may have status 101
}

// Read reads the head of the final response. onInterim is called while r is an interim response
// (status 1xx) that the client should get. It may be nil.
func (r *Response) Read(in *bufio.Reader, expected Expectation, onInterim func()) error {
	for {
		head, err := peekHead(in)
		if err != nil {
			return err
		}
		if err := r.parse(in, head, expected.IsHead); err != nil {
			return err
		}
		isSwitch := r.Status == fasthttp.StatusSwitchingProtocols
		switch {
		case isSwitch && !expected.MaySwitch:
			return badResponse("unsolicited protocol switch")
		case isSwitch || r.Status >= fasthttp.StatusOK:
			return nil
		case onInterim != nil && r.Status != fasthttp.StatusContinue: // the server sends that one itself
			onInterim()
		}
	}
}

// ReadMessage reads the response in a frame, and returns its body.
func (r *Response) ReadMessage(message []byte) (body []byte, err error) {
	const longestHead = 1 << 10 // of a node's response
	if r.reader == nil {
		r.reader = bufio.NewReaderSize(nil, longestHead)
	}
	r.message.Reset(message)
	r.reader.Reset(&r.message)
	if err := r.Read(r.reader, Expectation{}, nil); err != nil {
		return nil, err
	}
	unread := r.message.Len() + r.reader.Buffered()
	body = message[len(message)-unread:]
	if r.Length != len(body) {
		return nil, badResponse("body length does not match the headers")
	}
	return body, nil
}

// peekHead waits for a complete head, and returns it. fasthttp would turn a reset into io.EOF, and
// lose other errors of the connection.
func peekHead(in *bufio.Reader) ([]byte, error) {
	for size := 1; ; size = in.Buffered() + 1 {
		_, err := in.Peek(size)
		if errors.Is(err, bufio.ErrBufferFull) {
			return nil, ErrLongHead
		}
		if err != nil {
			return nil, err
		}
		data, _ := in.Peek(in.Buffered()) // cannot fail
		if end := bytes.Index(data, []byte("\r\n\r\n")); end >= 0 {
			return data[:end+len("\r\n")], nil
		}
	}
}

// parse lets fasthttp parse the head at the beginning of in.
func (r *Response) parse(in *bufio.Reader, head []byte, isHead bool) error {
	if err := r.checkLines(head); err != nil {
		return err
	}
	header := &r.parsed
	header.DisableNormalizing()
	header.SetNoDefaultContentType(true)
	if err := header.Read(in); err != nil { // err quotes the head, which the client must not see
		return badResponse("status line or header lines")
	}
	r.Status = header.StatusCode()
	isKnownVersion := header.IsHTTP11() || string(header.Protocol()) == "HTTP/1.0"
	if !isKnownVersion || r.Status < 100 || r.Status > 599 {
		return badResponse("status line")
	}
	r.Length = header.ContentLength()
	if isHead || !http1.AllowsBody(r.Status) {
		r.Length = 0
	}
	r.KeepsAlive = !header.ConnectionClose() && r.Length != http1.Unframed
	return r.readFields()
}

// checkLines looks at what fasthttp hides: it accepts a bare LF, folded lines, spaces in names and
// two framings, keeps only the last Content-Encoding, and reports the status 000 as 200. head is
// without its empty line.
func (r *Response) checkLines(head []byte) error {
	status, fields, _ := bytes.Cut(head, []byte("\r\n"))
	_, code, _ := bytes.Cut(status, []byte(" "))
	code = bytes.TrimLeft(code, " ")
	if len(code) == 0 || code[0] == '0' || bytes.ContainsFunc(status, http1.IsControl) {
		return badResponse("status line")
	}
	r.codings = r.codings[:0]
	hasLength := false
	isChunked := false
	for line := range bytes.Lines(fields) {
		name, value, _ := bytes.Cut(line, []byte(":"))
		hasSpace := line[0] == '\t' || bytes.IndexByte(name, ' ') >= 0
		switch {
		case hasSpace || !bytes.HasSuffix(value, []byte("\r\n")):
			return badResponse("header lines")
		case http1.EqualFold(name, fasthttp.HeaderContentLength):
			hasLength = true
		case http1.EqualFold(name, fasthttp.HeaderTransferEncoding):
			isChunked = true
		case http1.EqualFold(name, fasthttp.HeaderContentEncoding):
			if len(r.codings) > 0 {
				r.codings = append(r.codings, ", "...)
			}
			r.codings = append(r.codings, bytes.TrimSpace(value)...)
		}
	}
	isHTTP10 := bytes.HasPrefix(status, []byte("HTTP/1.0"))
	if isChunked && (hasLength || isHTTP10) {
		return badResponse("Transfer-Encoding with Content-Length, or in HTTP/1.0")
	}
	return nil
}

// readFields reads the headers that the balancer acts on.
func (r *Response) readFields() error {
	r.options = r.options[:0]
	r.Upgrade = nil
	r.IsFromNode = false
	r.Outcome = ""
	r.Sequence = 0
	r.Operations = 0
	for name, value := range r.parsed.All() {
		switch {
		case http1.EqualFold(name, fasthttp.HeaderConnection):
			r.options.add(value)
		case http1.EqualFold(name, fasthttp.HeaderUpgrade):
			r.Upgrade = value
		case http1.EqualFold(name, fasthttp.HeaderWWWAuthenticate) && namesConnectionScheme(value),
			http1.EqualFold(name, "Persistent-Auth") && http1.EqualFold(value, "true"):
			r.KeepsAlive = false // the connection belongs to one user, or is about to
		case http1.EqualFold(name, protocol.HeaderNode):
			r.IsFromNode = true
		case http1.EqualFold(name, protocol.HeaderOutcome):
			r.Outcome = protocol.ParseOutcome(value)
		case http1.EqualFold(name, protocol.HeaderOperations):
			if n, err := fasthttp.ParseUint(value); err == nil {
				r.Operations = n
			}
		case http1.EqualFold(name, protocol.HeaderSequence):
			if n, err := fasthttp.ParseUint(value); err == nil {
				r.Sequence = uint64(n)
			}
		}
	}
	if len(r.options) > maxOptions {
		return badResponse("too many Connection options")
	}
	return nil
}

// CheckSequence returns an error if this is not the response to the write with a sequence number.
// Nodes report the number of each write that they have executed.
func (r *Response) CheckSequence(number uint64) error {
	needsNumber := r.IsFromNode && r.Status < fasthttp.StatusMultipleChoices
	if r.Sequence == number || (r.Sequence == 0 && !needsNumber) {
		return nil
	}
	return badResponse("it belongs to another request")
}

// Body returns the body of the response, of which the caller has read the first skipped bytes from
// in. If the length of the body is known, the caller must check that all of it has arrived.
func (r *Response) Body(in *bufio.Reader, skipped int) io.Reader {
	switch r.Length {
	case http1.Unframed:
		return in
	case http1.Chunked:
		r.chunks = http1.ChunkReader{From: in}
		return &r.chunks
	}
	return io.LimitReader(in, int64(r.Length-skipped))
}

// Changes says how the head that the client gets differs from the backend's.
type Changes struct {
	HasSequence bool   // Dengine-Sequence is removed, because the number is the balancer's own
	IsInDoubt   bool   // the outcome is unknown, whatever the backend reports for this attempt
	ID          []byte // the id of the request
}

// Fill makes out the head for the client. fasthttp adds the headers of the client's connection.
func (r *Response) Fill(out *fasthttp.ResponseHeader, c Changes) {
	in := &r.parsed
	out.SetStatusCode(r.Status)
	if reason := in.StatusMessage(); string(reason) != fasthttp.StatusMessage(r.Status) {
		out.SetStatusMessage(reason)
	}
	for name, value := range in.All() {
		switch {
		case replacedInResponses.has(name), r.options.has(name):
		case c.HasSequence && http1.EqualFold(name, protocol.HeaderSequence):
		case c.IsInDoubt && http1.EqualFold(name, protocol.HeaderOutcome):
		default:
			out.AddBytesKV(name, value)
		}
	}
	out.SetContentEncodingBytes(r.codings)
	if c.IsInDoubt {
		out.Add(protocol.HeaderOutcome, string(protocol.OutcomeUnknown))
	}
	if r.Status == fasthttp.StatusSwitchingProtocols {
		out.Add(fasthttp.HeaderConnection, "Upgrade")
		out.AddBytesV(fasthttp.HeaderUpgrade, r.Upgrade)
	}
	if c.ID != nil {
		out.AddBytesV(IDHeader, c.ID)
	}
}
