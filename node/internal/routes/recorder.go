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

// recorder is an http.ResponseWriter that collects a response.
type recorder struct {
	header  http.Header
	isHead  bool // the request has the method HEAD
	status  int  // 0 until the head is complete
	body    []byte
	written int // bytes that the handler has tried to write

	// What the header was when the head was complete.
	head    []byte // the lines
	length  int    // Content-Length; negative if there is none
	hasType bool   // the type of the body must not be guessed
	isLast  bool   // Connection has the option close

	limit     int // of the body
	isTooLong bool
}

var errLongResponse = errors.New("the response is too long")

func newRecorder(req *http.Request, limit int) *recorder {
	return &recorder{header: make(http.Header), isHead: req.Method == http.MethodHead, length: -1, limit: limit}
}

// serverHeaders has the headers that a handler cannot set.
var serverHeaders = map[string]bool{
	"Content-Length": true, "Connection": true, "Transfer-Encoding": true, "Trailer": true, "Date": true,
}

// Header implements http.ResponseWriter.
func (w *recorder) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter. It ignores interim responses.
func (w *recorder) WriteHeader(status int) {
	if status < 100 || status > 999 {
		panic("invalid status " + strconv.Itoa(status))
	}
	if w.status != 0 || status < http.StatusOK {
		return
	}
	w.status = status
	if length, err := strconv.ParseUint(w.header.Get("Content-Length"), 10, 62); err == nil {
		w.length = int(length)
	}
	_, hasType := w.header["Content-Type"]
	w.hasType = w.hasType || hasType || w.header.Get("Content-Encoding") != ""
	w.isLast = strings.EqualFold(w.header.Get("Connection"), "close")
	if status == http.StatusNotModified { // a cache would take it for the type of what it has stored
		w.header.Del("Content-Type")
	}
	var head bytes.Buffer
	_ = w.header.WriteSubset(&head, serverHeaders) // a Buffer accepts everything
	w.head = head.Bytes()
}

// count finalises the headers, and returns an error if they do not allow n more body bytes.
func (w *recorder) count(n int) error {
	w.WriteHeader(http.StatusOK)
	w.written += n
	switch {
	case n == 0:
	case !http1.AllowsBody(w.status):
		return http.ErrBodyNotAllowed
	case w.length >= 0 && w.written > w.length:
		return http.ErrContentLength
	}
	return nil
}

// Write implements http.ResponseWriter.
func (w *recorder) Write(p []byte) (int, error) {
	if err := w.count(len(p)); err != nil {
		return 0, err
	}
	if len(w.body)+len(p) > w.limit {
		w.isTooLong = true
		return 0, errLongResponse
	}
	w.body = append(w.body, p...)
	return len(p), nil
}

// isShort completes the head, and reports whether the body has fewer bytes than the head announces.
func (w *recorder) isShort() bool {
	w.WriteHeader(http.StatusOK)
	return !w.isHead && http1.AllowsBody(w.status) && len(w.body) < w.length
}

// message returns the response in the form of an httpapi.Message.
func (w *recorder) message() []byte {
	w.WriteHeader(http.StatusOK)
	b := make([]byte, 0, len(w.head)+len(w.body)+64)
	b = strconv.AppendInt(b, int64(w.status), 10)
	b = append(b, w.head...)
	if !w.hasType && len(w.body) > 0 {
		b = append(b, "Content-Type: "+http.DetectContentType(w.body)+"\r\n"...)
	}
	if w.isHead && w.length >= 0 && http1.AllowsBody(w.status) {
		return fmt.Appendf(b, "Content-Length: %d\r\n\r\n", w.length)
	}
	b = append(b, "\r\n"...)
	return append(b, w.body...)
}

// limitedMessage returns the message, or an error if the head and the body exceed the limit, or if
// the body is incomplete.
func (w *recorder) limitedMessage() ([]byte, error) {
	message := w.message()
	if w.isTooLong || len(w.head)+len(w.body) > w.limit {
		return nil, protocol.NewProblem(http.StatusInternalServerError, "response_too_large",
			fmt.Sprintf("the handler's response exceeded %d bytes, so nothing was written; "+
				"send a smaller response or use Handle for this route", w.limit))
	}
	if w.isShort() {
		return nil, protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
			fmt.Sprintf("the handler set Content-Length to %d but sent %d bytes, so nothing was written",
				w.length, w.written))
	}
	return message, nil
}
