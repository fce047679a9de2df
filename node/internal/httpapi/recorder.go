package httpapi

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// recorder is an http.ResponseWriter that collects a response.
type recorder struct {
	header http.Header
	status int    // 0 until the head is complete
	head   []byte // the header lines at that time
	body   []byte

	limit     int // of the body
	isTooLong bool
}

var errLongResponse = errors.New("the response is too long")

func newRecorder(limit int) *recorder { return &recorder{header: make(http.Header), limit: limit} }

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
	var head bytes.Buffer
	_ = w.header.WriteSubset(&head, serverHeaders) // a Buffer accepts everything
	w.head = head.Bytes()
}

// Write implements http.ResponseWriter.
func (w *recorder) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	if len(w.body)+len(p) > w.limit {
		w.isTooLong = true
		return 0, errLongResponse
	}
	w.body = append(w.body, p...)
	return len(p), nil
}

// message returns the response as the cluster keeps it: the three digits of the status, the header
// lines, an empty line, and the body.
func (w *recorder) message() []byte {
	w.WriteHeader(http.StatusOK)
	b := make([]byte, 0, len(w.head)+len(w.body)+64)
	b = strconv.AppendInt(b, int64(w.status), 10)
	b = append(b, w.head...)
	if _, hasType := w.header["Content-Type"]; !hasType && len(w.body) > 0 {
		b = append(b, "Content-Type: "+http.DetectContentType(w.body)+"\r\n"...)
	}
	b = append(b, "\r\n"...)
	return append(b, w.body...)
}

// guessNoType keeps message from adding a Content-Type.
func (w *recorder) guessNoType() {
	if _, hasType := w.header["Content-Type"]; !hasType {
		w.header["Content-Type"] = nil // as in package net/http
	}
}

// limitedMessage returns the message, or an error if the head and the body exceed the limit.
func (w *recorder) limitedMessage() ([]byte, error) {
	message := w.message()
	if w.isTooLong || len(w.head)+len(w.body) > w.limit {
		return nil, protocol.NewProblem(http.StatusInternalServerError, "response_too_large",
			fmt.Sprintf("the response of the handler has more than %d bytes, and nothing was written: "+
				"respond with less, or use Handle for this route", w.limit))
	}
	return message, nil
}

// statusOf returns the status of a message.
func statusOf(message string) int {
	status, _ := strconv.Atoi(message[:min(3, len(message))])
	return cmp.Or(status, http.StatusInternalServerError)
}

// messageResponse returns the response for a message. index is that of the state that it is from.
func messageResponse(message string, index uint64) response {
	return response{status: statusOf(message), message: message, index: index}
}

// fillFromMessage makes a message the response. It leaves out dengine's headers, on which balancers
// rely.
func fillFromMessage(out *fasthttp.Response, message string) {
	out.SetStatusCode(statusOf(message))
	out.SetBodyString(splitMessage(message, func(name, value string) {
		if !http1.HasPrefixFold([]byte(name), protocol.HeaderPrefix) {
			out.Header.Add(name, value)
		}
	}))
}

// splitMessage calls visit for each header line of a message, and returns the body.
func splitMessage(message string, visit func(name, value string)) (body string) {
	rest := message[min(3, len(message)):]
	for {
		var line string
		line, rest, _ = strings.Cut(rest, "\r\n")
		name, value, isField := strings.Cut(line, ": ")
		if !isField {
			return rest
		}
		visit(name, value)
	}
}
