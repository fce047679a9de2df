package protocol

import (
	"encoding/json"

	"github.com/valyala/fasthttp"
)

// Error codes that the balancer interprets, or that are sent by both the balancer and the nodes.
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
	CodeKeyShareExceeded  = "idempotency_share_exceeded"
)

// Problem is an error response. Its body is {"error":code,"message":message}.
type Problem struct {
	Status  int    `json:"-"`       // HTTP status
	Code    string `json:"error"`   // machine-readable code in snake_case
	Message string `json:"message"` // human-readable description of the problem and how to fix it
	Close   bool   `json:"-"`       // whether to close the connection after responding
	Allow   string `json:"-"`       // Allow header for a 405 response
	Warning string `json:"-"`       // logged by the server when the client is using the wrong protocol
}

// NewProblem returns a Problem that leaves the connection open.
func NewProblem(status int, code, message string) *Problem {
	return &Problem{Status: status, Code: code, Message: message}
}

// BadRequest returns a Problem for a malformed request. It closes the connection, since the server
// can no longer tell where the next request starts.
func BadRequest(message string) *Problem {
	return &Problem{Status: fasthttp.StatusBadRequest, Code: CodeBadRequest, Message: message, Close: true}
}

// MethodNotAllowed returns a 405 Problem. allow lists the methods that the path supports.
func MethodNotAllowed(allow string) *Problem {
	return &Problem{
		Status: fasthttp.StatusMethodNotAllowed, Code: "method_not_allowed", Allow: allow,
		Message: "this path supports only " + allow,
	}
}

// ParseProblem extracts the code and message from an error response body. It returns a zero Problem
// if the body is not in the expected format.
func ParseProblem(body []byte) Problem {
	var p Problem
	if err := json.Unmarshal(body, &p); err != nil {
		return Problem{}
	}
	return p
}

// Error implements the error interface by returning the message.
func (p *Problem) Error() string { return p.Message }

// TryElsewhere reports whether the request could be served by another node or by the next leader.
func (p *Problem) TryElsewhere() bool {
	switch p.Code {
	case CodeNotLeader, CodeNoLeader, CodeLeaderUnreachable, CodeStarting, CodeShuttingDown, CodeOutOfService:
		return true
	}
	return false
}

// Body returns the JSON response body.
func (p *Problem) Body() []byte { return append(MustJSON(p), '\n') }

// MustJSON returns the JSON encoding of a plain struct or map. It panics on failure, which
// indicates a programming error.
func MustJSON(v any) []byte {
	body, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return body
}

// Fill writes p to r, preserving any other headers that are already set.
func (p *Problem) Fill(r *fasthttp.Response) {
	r.SetStatusCode(p.Status)
	r.Header.SetContentType("application/json")
	r.Header.Set(HeaderError, p.Code)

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
