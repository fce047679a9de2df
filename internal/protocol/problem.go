package protocol

import (
	"encoding/json"

	"github.com/valyala/fasthttp"
)

// Error codes that a balancer acts on, or that both balancer and nodes send.
const (
	CodeBadRequest        = "bad_request"
	CodeHTTPSOnly         = "https_only"
	CodeOverloaded        = "overloaded"
	CodeOutcomeUnknown    = "outcome_unknown"
	CodeNotLeader         = "not_leader"
	CodeNoLeader          = "no_leader"
	CodeLeaderUnreachable = "leader_unreachable"
	CodeStarting          = "starting"
	CodeShuttingDown      = "shutting_down"
	CodeOutOfService      = "out_of_service"
	CodeSessionUnknown    = "session_unknown"
	CodeDeduplicationFull = "deduplication_full"
)

// Problem is an error response. Its body is {"error":code,"message":message}.
type Problem struct {
	Status  int    `json:"-"`       // HTTP status
	Code    string `json:"error"`   // for programs, in snake_case
	Message string `json:"message"` // for people: what is wrong, and what to do
	Close   bool   `json:"-"`       // the server closes the connection after the response
	Allow   string `json:"-"`       // value of the Allow header, for status 405
	Warning string `json:"-"`       // for the server's log, if the client speaks another protocol
}

// NewProblem returns an error response after which the connection stays open.
func NewProblem(status int, code, message string) *Problem {
	return &Problem{Status: status, Code: code, Message: message}
}

// BadRequest returns the error for a request that the server cannot understand. The connection closes
// after it, because it is not known where the next request begins.
func BadRequest(message string) *Problem {
	return &Problem{Status: fasthttp.StatusBadRequest, Code: CodeBadRequest, Message: message, Close: true}
}

// MethodNotAllowed returns the error for a method that the path does not support. allow lists the
// methods that it supports.
func MethodNotAllowed(allow string) *Problem {
	return &Problem{
		Status: fasthttp.StatusMethodNotAllowed, Code: "method_not_allowed", Allow: allow,
		Message: "this path supports only " + allow,
	}
}

// ParseProblem returns the code and the message in the body of an error response. Both are empty if
// the body has another form.
func ParseProblem(body []byte) Problem {
	var p Problem
	if err := json.Unmarshal(body, &p); err != nil {
		return Problem{}
	}
	return p
}

// Error returns the message. A Problem is an error, so that functions can return it like any other.
func (p *Problem) Error() string { return p.Message }

// TryElsewhere reports whether another node, or the next leader, can serve the request.
func (p *Problem) TryElsewhere() bool {
	switch p.Code {
	case CodeNotLeader, CodeNoLeader, CodeLeaderUnreachable, CodeStarting, CodeShuttingDown, CodeOutOfService:
		return true
	}
	return false
}

// Body returns the body of the response.
func (p *Problem) Body() []byte { return append(MustJSON(p), '\n') }

// MustJSON encodes a plain struct or map. It panics if that fails, which is a programming error.
func MustJSON(v any) []byte {
	body, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return body
}

// Fill makes p the response r. It keeps the headers that r already has.
func (p *Problem) Fill(r *fasthttp.Response) {
	r.SetStatusCode(p.Status)
	r.Header.SetContentType("application/json")
	if p.Status == fasthttp.StatusUnauthorized {
		r.Header.Set(fasthttp.HeaderWWWAuthenticate, "Bearer")
	}
	if p.Allow != "" {
		r.Header.Set(fasthttp.HeaderAllow, p.Allow)
	}
	if p.Close {
		r.SetConnectionClose()
	}
	r.SetBodyRaw(p.Body())
}

// Write is a fasthttp.RequestHandler that responds with p.
func (p *Problem) Write(ctx *fasthttp.RequestCtx) { p.Fill(&ctx.Response) }
