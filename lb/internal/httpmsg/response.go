package httpmsg

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

const (
	// MaxSmallRequest is the size of the largest request body that is sent in the same write as the
	// headers.
	MaxSmallRequest = 16 << 10

	// MaxSmallResponse is the size of the largest response body that is buffered without
	// reserving memory for it.
	MaxSmallResponse = 64 << 10
)

var (
	// ErrBadResponse means that a backend's response is not valid HTTP/1.1, or that two parsers
	// could interpret it differently.
	ErrBadResponse = errors.New("response is not valid HTTP/1.1")

	// ErrHeadersTooLarge means that the response headers exceed Limits.HeaderBytes.
	ErrHeadersTooLarge = errors.New("the response headers exceed --max-header")
)

// badResponse wraps ErrBadResponse with a description of what is invalid.
func badResponse(detail string) error { return fmt.Errorf("%w: %s", ErrBadResponse, detail) }

// A Response holds the status and headers of a backend's response. Its buffers are reused across
// responses.
type Response struct {
	Status    int
	Length    int    // body length in bytes, http1.Chunked or http1.Unframed
	KeepAlive bool   // the connection can be reused once the body has been read
	Upgrade   []byte // the protocol being switched to, if Status is 101

	// IdleTimeout is how long the backend says that it keeps an idle connection open, or zero if it doesn't say.
	IdleTimeout time.Duration

	// These fields come from headers that dengine nodes set.
	FromNode   bool
	Buffered   bool   // see protocol.HeaderBuffered
	ErrorCode  []byte // see protocol.HeaderError
	Outcome    protocol.Outcome
	Sequence   uint64 // the write's sequence number if the state machine produced the result, or zero
	Operations int    // number of reads or writes in a batch; 0 for other requests

	parsed    fasthttp.ResponseHeader
	chunks    http1.ChunkReader
	options   connectionOptions
	encodings []byte // all Content-Encoding values, comma-separated

	frame  bytes.Reader  // reused by ReadFrame
	reader *bufio.Reader // wraps frame
}

// Expectation describes the properties of a request that affect how its response is read.
type Expectation struct {
	IsHead       bool // the response has no body, regardless of its headers
	AllowUpgrade bool // a 101 response is allowed
}

// Read reads the headers of the final response. If onInterim is not nil, it is called for each 1xx
// response that should be forwarded to the client, with r holding that response.
func (r *Response) Read(in *bufio.Reader, expected Expectation, onInterim func()) error {
	for {
		head, err := peekHeaders(in)
		if err != nil {
			return err
		}
		if err := r.parse(in, head, expected.IsHead); err != nil {
			return err
		}

		isUpgrade := r.Status == fasthttp.StatusSwitchingProtocols
		switch {
		case isUpgrade && !expected.AllowUpgrade:
			return badResponse("unsolicited protocol switch")
		case isUpgrade || r.Status >= fasthttp.StatusOK:
			return nil
		case onInterim != nil && r.Status != fasthttp.StatusContinue: // our server sends its own 100 Continue
			onInterim()
		}
	}
}

// ReadFrame parses the response in a mux frame and returns its body.
func (r *Response) ReadFrame(frame []byte) (body []byte, err error) {
	const maxHeaderBytes = 1 << 10 // enough for any node's response
	if r.reader == nil {
		r.reader = bufio.NewReaderSize(nil, maxHeaderBytes)
	}

	r.frame.Reset(frame)
	r.reader.Reset(&r.frame)
	if err := r.Read(r.reader, Expectation{}, nil); err != nil {
		return nil, err
	}

	unread := r.frame.Len() + r.reader.Buffered()
	body = frame[len(frame)-unread:]
	if r.Length != len(body) {
		return nil, badResponse("body length does not match the headers")
	}
	return body, nil
}

// peekHeaders waits for the complete header section and returns it without consuming it. If we left
// the waiting to fasthttp, it would report a reset as io.EOF and swallow other connection errors.
func peekHeaders(in *bufio.Reader) ([]byte, error) {
	for size := 1; ; size = in.Buffered() + 1 {
		_, err := in.Peek(size)
		if errors.Is(err, bufio.ErrBufferFull) {
			return nil, ErrHeadersTooLarge
		}
		if err != nil {
			return nil, err
		}

		data, _ := in.Peek(in.Buffered()) // cannot fail
		if end := bytes.Index(data, []byte("\r\n\r\n")); end >= 0 {
			return data[:end+len("\r\n")], nil
		}
		if err := checkIncomplete(data); err != nil {
			return nil, err
		}
	}
}

// checkIncomplete rejects the start of a response that cannot become valid. Its sender may consider it
// complete, so we would wait for the rest in vain.
func checkIncomplete(data []byte) error {
	const prefix = "HTTP/"
	if n := min(len(data), len(prefix)); string(data[:n]) != prefix[:n] {
		return badResponse("status line")
	}

	data = bytes.TrimSuffix(data, []byte("\r")) // its LF may be on the way
	lines := bytes.Count(data, []byte("\r\n"))
	if bytes.Count(data, []byte("\n")) != lines || bytes.Count(data, []byte("\r")) != lines {
		return badResponse("lines must end in CR LF")
	}
	return nil
}

// parse validates the peeked headers and then consumes them using fasthttp.
func (r *Response) parse(in *bufio.Reader, head []byte, isHead bool) error {
	if err := r.checkLines(head); err != nil {
		return err
	}

	header := &r.parsed
	header.DisableNormalizing()
	header.SetNoDefaultContentType(true)
	if err := header.Read(in); err != nil { // don't wrap err, which would leak the headers to the client
		return badResponse("status line or header lines")
	}

	r.Status = header.StatusCode()
	knownVersion := header.IsHTTP11() || string(header.Protocol()) == "HTTP/1.0"
	if !knownVersion || r.Status < 100 || r.Status > 599 {
		return badResponse("status line")
	}

	r.Length = header.ContentLength()
	if isHead || !http1.AllowsBody(r.Status) {
		r.Length = 0
	}
	r.KeepAlive = !header.ConnectionClose() && r.Length != http1.Unframed
	return r.readFields()
}

// checkLines inspects the raw headers to make up for fasthttp's leniency. fasthttp accepts bare
// LFs, folded lines, spaces in names and conflicting framing headers. It also keeps only the last
// Content-Encoding and reports status 000 as 200. head must not include the final blank line.
func (r *Response) checkLines(head []byte) error {
	status, fields, _ := bytes.Cut(head, []byte("\r\n"))
	_, code, _ := bytes.Cut(status, []byte(" "))
	code = bytes.TrimLeft(code, " ")
	if len(code) == 0 || code[0] == '0' || bytes.ContainsFunc(status, http1.IsControl) {
		return badResponse("status line")
	}

	r.encodings = r.encodings[:0]
	hasLength := false
	chunked := false
	for line := range bytes.Lines(fields) {
		name, value, _ := bytes.Cut(line, []byte(":"))
		hasSpace := line[0] == '\t' || bytes.IndexByte(name, ' ') >= 0
		switch {
		case hasSpace || !bytes.HasSuffix(value, []byte("\r\n")):
			return badResponse("header lines")
		case http1.EqualFold(name, fasthttp.HeaderContentLength):
			hasLength = true
		case http1.EqualFold(name, fasthttp.HeaderTransferEncoding):
			chunked = true
		case http1.EqualFold(name, fasthttp.HeaderContentEncoding):
			if len(r.encodings) > 0 {
				r.encodings = append(r.encodings, ", "...)
			}
			r.encodings = append(r.encodings, bytes.TrimSpace(value)...)
		}
	}

	isHTTP10 := bytes.HasPrefix(status, []byte("HTTP/1.0"))
	if chunked && (hasLength || isHTTP10) {
		return badResponse("Transfer-Encoding with Content-Length, or in HTTP/1.0")
	}
	return nil
}

// readFields extracts the headers that the balancer acts on.
func (r *Response) readFields() error {
	r.options = r.options[:0]
	r.Upgrade = nil
	r.IdleTimeout = 0
	r.FromNode = false
	r.Buffered = false
	r.ErrorCode = nil
	r.Outcome = ""
	r.Sequence = 0
	r.Operations = 0

	for name, value := range r.parsed.All() {
		switch {
		case http1.EqualFold(name, fasthttp.HeaderConnection):
			r.options.add(value)
		case http1.EqualFold(name, fasthttp.HeaderKeepAlive):
			r.readKeepAlive(value)
		case http1.EqualFold(name, fasthttp.HeaderUpgrade):
			r.Upgrade = value
		case http1.EqualFold(name, fasthttp.HeaderWWWAuthenticate) && usesConnectionAuth(value),
			http1.EqualFold(name, "Persistent-Auth") && http1.EqualFold(value, "true"):
			r.KeepAlive = false // the connection is, or is about to be, tied to one user
		case http1.EqualFold(name, protocol.HeaderNode):
			r.FromNode = true
		case http1.EqualFold(name, protocol.HeaderBuffered):
			r.Buffered = true
		case http1.EqualFold(name, protocol.HeaderError):
			r.ErrorCode = value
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

	if len(r.options) > maxConnectionOptions {
		return badResponse("too many Connection options")
	}
	return nil
}

// readKeepAlive extracts the timeout from a Keep-Alive header such as "timeout=5, max=100". An invalid one
// is ignored.
func (r *Response) readKeepAlive(value []byte) {
	for parameter := range http1.Elements(value) {
		name, number, _ := bytes.Cut(parameter, []byte("="))
		seconds, err := fasthttp.ParseUint(bytes.Trim(number, `" `))
		if err == nil && http1.EqualFold(bytes.TrimSpace(name), "timeout") {
			r.IdleTimeout = time.Duration(min(seconds, math.MaxInt32)) * time.Second
			r.KeepAlive = r.KeepAlive && seconds > 0
		}
	}
}

// CheckSequence verifies that r is the response to the write with the given sequence number. Nodes
// echo the number for every write that they execute.
func (r *Response) CheckSequence(number uint64) error {
	required := r.FromNode && r.Status < fasthttp.StatusMultipleChoices
	if r.Sequence == number || (r.Sequence == 0 && !required) {
		return nil
	}
	return badResponse("it belongs to another request")
}

// IsEventStream reports whether the body is an open-ended stream of server-sent events.
func (r *Response) IsEventStream() bool {
	mediaType, _, _ := bytes.Cut(r.parsed.ContentType(), []byte(";"))
	return r.Length < 0 && http1.EqualFold(bytes.TrimSpace(mediaType), "text/event-stream")
}

// Body returns a reader for the rest of the response body, given how many bytes the caller has
// already consumed. If the length is known, the caller must check for truncation.
func (r *Response) Body(in *bufio.Reader, consumed int) io.Reader {
	switch r.Length {
	case http1.Unframed:
		return in
	case http1.Chunked:
		r.chunks = http1.ChunkReader{From: in}
		return &r.chunks
	}
	return io.LimitReader(in, int64(r.Length-consumed))
}

// Overrides specifies how to modify the backend's response headers for the client.
type Overrides struct {
	HasSequence bool   // strip Dengine-Sequence, because the balancer assigned the number
	InDoubt     bool   // report an unknown outcome, whatever the backend said about this attempt
	ID          []byte // request ID
}

// CopyTo copies the status and headers to out, the response to the client. fasthttp adds the
// hop-by-hop headers.
func (r *Response) CopyTo(out *fasthttp.ResponseHeader, o Overrides) {
	in := &r.parsed
	out.SetStatusCode(r.Status)
	if reason := in.StatusMessage(); string(reason) != fasthttp.StatusMessage(r.Status) {
		out.SetStatusMessage(reason)
	}

	for name, value := range in.All() {
		switch {
		case replacedInResponses.contains(name), r.options.contains(name):
		case o.HasSequence && http1.EqualFold(name, protocol.HeaderSequence):
		case o.InDoubt && http1.EqualFold(name, protocol.HeaderOutcome):
		default:
			out.AddBytesKV(name, value)
		}
	}

	out.SetContentEncodingBytes(r.encodings)
	if o.InDoubt {
		out.Add(protocol.HeaderOutcome, string(protocol.OutcomeUnknown))
	}
	if r.Status == fasthttp.StatusSwitchingProtocols {
		out.Add(fasthttp.HeaderConnection, "Upgrade")
		out.AddBytesV(fasthttp.HeaderUpgrade, r.Upgrade)
	}
	if o.ID != nil {
		out.AddBytesV(IDHeader, o.ID)
	}
}
