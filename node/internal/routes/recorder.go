package routes

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
)

// recorder is an http.ResponseWriter that buffers the response in memory.
type recorder struct {
	header  http.Header
	isHead  bool // responding to a HEAD request
	status  int  // zero until the headers are written
	body    []byte
	written int // body bytes that the handler tried to write

	// Captured from header by WriteHeader.
	headerLines   []byte // in wire format
	contentLength int    // negative if not set
	noSniff       bool   // don't detect the Content-Type from the body
	closeConn     bool   // the handler set "Connection: close"

	limit    int // maximum body size in bytes
	tooLarge bool
}

var errResponseTooLarge = errors.New("the response is too long")

func newRecorder(req *http.Request, limit int) *recorder {
	return &recorder{header: make(http.Header), isHead: req.Method == http.MethodHead, contentLength: -1, limit: limit}
}

// serverHeaders are managed by the server and cannot be set by handlers.
var serverHeaders = map[string]bool{
	"Content-Length": true, "Connection": true, "Transfer-Encoding": true, "Trailer": true, "Date": true,
}

// Header implements http.ResponseWriter.
func (w *recorder) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter. It ignores 1xx responses.
func (w *recorder) WriteHeader(status int) {
	if status < 100 || status > 999 {
		panic("invalid status " + strconv.Itoa(status))
	}
	if w.status != 0 || status < http.StatusOK {
		return
	}

	w.status = status
	if contentLength, err := strconv.ParseUint(w.header.Get("Content-Length"), 10, 62); err == nil {
		w.contentLength = int(contentLength)
	}
	_, typeSet := w.header["Content-Type"]
	w.noSniff = w.noSniff || typeSet || w.header.Get("Content-Encoding") != ""
	w.closeConn = strings.EqualFold(w.header.Get("Connection"), "close")
	if status == http.StatusNotModified {
		// A cache would apply this Content-Type to its stored response.
		w.header.Del("Content-Type")
	}

	var buf bytes.Buffer
	_ = w.header.WriteSubset(&buf, serverHeaders) // writing to a bytes.Buffer cannot fail
	w.headerLines = buf.Bytes()
}

// checkWrite finalises the headers and accounts for n more body bytes. It returns an error if the
// status or Content-Length does not allow them.
func (w *recorder) checkWrite(n int) error {
	w.WriteHeader(http.StatusOK)
	w.written += n
	switch {
	case n == 0:
	case !http1.AllowsBody(w.status):
		return http.ErrBodyNotAllowed
	case w.contentLength >= 0 && w.written > w.contentLength:
		return http.ErrContentLength
	}
	return nil
}

// Write implements http.ResponseWriter.
func (w *recorder) Write(p []byte) (int, error) {
	if err := w.checkWrite(len(p)); err != nil {
		return 0, err
	}
	if len(w.body)+len(p) > w.limit {
		w.tooLarge = true
		return 0, errResponseTooLarge
	}
	w.body = append(w.body, p...)
	return len(p), nil
}

// truncated finalises the headers and reports whether the body is shorter than the declared
// Content-Length.
func (w *recorder) truncated() bool {
	w.WriteHeader(http.StatusOK)
	return !w.isHead && http1.AllowsBody(w.status) && len(w.body) < w.contentLength
}

// encode returns the response in httpapi.StoredResponse format.
func (w *recorder) encode() []byte {
	w.WriteHeader(http.StatusOK)
	b := make([]byte, 0, len(w.headerLines)+len(w.body)+64)
	b = strconv.AppendInt(b, int64(w.status), 10)
	b = append(b, w.headerLines...)
	if !w.noSniff && len(w.body) > 0 {
		b = append(b, "Content-Type: "+http.DetectContentType(w.body)+"\r\n"...)
	}

	if w.isHead && w.contentLength >= 0 && http1.AllowsBody(w.status) {
		return fmt.Appendf(b, "Content-Length: %d\r\n\r\n", w.contentLength)
	}
	b = append(b, "\r\n"...)
	return append(b, w.body...)
}

// encodeChecked is like encode, but fails if the body is truncated or the headers and body together
// exceed the limit.
func (w *recorder) encodeChecked() ([]byte, error) {
	encoded := w.encode()
	if w.tooLarge || len(w.headerLines)+len(w.body) > w.limit {
		return nil, protocol.NewProblem(http.StatusInternalServerError, "response_too_large",
			fmt.Sprintf("the handler's response exceeded %d bytes, so nothing was written; "+
				"send a smaller response or use Handle for this route", w.limit))
	}
	if w.truncated() {
		return nil, protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
			fmt.Sprintf("the handler set Content-Length to %d but sent %d bytes, so nothing was written",
				w.contentLength, w.written))
	}
	return encoded, nil
}
