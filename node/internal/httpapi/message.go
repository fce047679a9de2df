package httpapi

import (
	"cmp"
	"net/http"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Message is the response of a program's handler as the cluster keeps it: the three digits of the
// status, the header lines, an empty line, and the body. Only a response to HEAD can have a
// Content-Length instead.
type Message string

// Status returns the status of the message.
func (m Message) Status() int {
	status, _ := strconv.Atoi(string(m[:min(3, len(m))]))
	return cmp.Or(status, http.StatusInternalServerError)
}

// Response returns the response with the message. index is that of the state that it is from.
func (m Message) Response(index uint64) Response {
	return Response{Status: m.Status(), Message: m, Index: index}
}

// fill makes the message the response. It leaves out dengine's headers, on which balancers
// rely.
func (m Message) fill(out *fasthttp.Response) {
	out.SetStatusCode(m.Status())
	out.SetBodyString(m.Split(func(name, value string) {
		earlier := out.Header.ContentEncoding()
		if len(earlier) > 0 && strings.EqualFold(name, fasthttp.HeaderContentEncoding) {
			value = string(earlier) + ", " + value // fasthttp keeps only one line
		}
		if !http1.HasPrefixFold([]byte(name), protocol.HeaderPrefix) {
			out.Header.Add(name, value)
		}
	}))
}

// Split calls visit for each header line of the message, and returns the body.
func (m Message) Split(visit func(name, value string)) (body string) {
	rest := string(m[min(3, len(m)):])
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
