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

// A StoredResponse is an application handler's response, encoded for storage in the cluster. It
// consists of a three-digit status code, the header lines, a blank line and the body. Only a HEAD
// response may have a Content-Length header, which takes the place of the body.
type StoredResponse string

// Status returns the HTTP status code.
func (s StoredResponse) Status() int {
	status, _ := strconv.Atoi(string(s[:min(3, len(s))]))
	return cmp.Or(status, http.StatusInternalServerError)
}

// Response wraps s in a Response. index is the log index of the state that the handler saw.
func (s StoredResponse) Response(index uint64) Response {
	return Response{Status: s.Status(), Stored: s, Index: index}
}

// fill copies s into out. Any Dengine- headers set by the handler are dropped, because balancers
// trust those headers to come from the node.
func (s StoredResponse) fill(out *fasthttp.Response) {
	out.SetStatusCode(s.Status())
	out.SetBodyString(s.Split(func(name, value string) {
		previous := out.Header.ContentEncoding()
		if len(previous) > 0 && strings.EqualFold(name, fasthttp.HeaderContentEncoding) {
			value = string(previous) + ", " + value // fasthttp would overwrite the previous value
		}
		if !http1.HasPrefixFold([]byte(name), protocol.HeaderPrefix) {
			out.Header.Add(name, value)
		}
	}))
}

// Split calls visit for each header line and returns the body.
func (s StoredResponse) Split(visit func(name, value string)) (body string) {
	rest := string(s[min(3, len(s)):])
	for {
		var line string
		line, rest, _ = strings.Cut(rest, "\r\n")
		name, value, ok := strings.Cut(line, ": ")
		if !ok {
			return rest
		}
		visit(name, value)
	}
}
