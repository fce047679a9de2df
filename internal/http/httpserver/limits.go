package httpserver

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Limits bounds the resources that clients can consume. All numeric fields must be positive.
type Limits struct {
	HeaderBytes int // maximum size of the request line and headers
	BodyBytes   int // maximum size of a request body
	// MemoryBytes limits the total memory used for large request bodies and responses across all
	// clients.
	MemoryBytes int

	HeaderTimeout time.Duration // maximum time from a request's first byte to the end of its headers
	BodyTimeout   time.Duration // maximum wait for more of a request body
	IdleTimeout   time.Duration // maximum wait for the next request
	WriteTimeout  time.Duration // maximum time to write a response, or each chunk of a large one

	Conns int         // maximum number of open connections
	Hosts http1.Hosts // allowed values of the Host header; if empty, all are allowed
	// ChecksHost reports whether Hosts applies to a request target. If nil, it applies to all of them.
	ChecksHost func(target []byte) bool
	// TrustedProxies lists the networks that may identify the original client in a PROXY header.
	TrustedProxies []netip.Prefix
}

// Trusts reports whether client is a trusted proxy.
func (l *Limits) Trusts(client netip.Addr) bool {
	return slices.ContainsFunc(l.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(client) })
}

// DefaultLimits returns limits suitable for a client-facing port.
func DefaultLimits() Limits {
	return Limits{
		HeaderBytes:   16 << 10,
		BodyBytes:     8 << 20,
		MemoryBytes:   256 << 20,
		HeaderTimeout: 10 * time.Second,
		BodyTimeout:   30 * time.Second,
		IdleTimeout:   75 * time.Second,
		WriteTimeout:  30 * time.Second,
		Conns:         16384, // uses 300 MiB when idle, or 600 MiB with TLS
	}
}

var (
	// ErrNoMemory is returned by Exchange.Buffer if a large body exceeds the client's share of
	// Limits.MemoryBytes.
	ErrNoMemory = errors.New("not enough memory for another large request body")
	errEvicted  = errors.New("the connection is being closed to make room for others")
)

// check populates head from a parsed request and returns an error if the request is invalid or
// exceeds a limit.
func (l *Limits) check(head *http1.Head, parsed *fasthttp.RequestHeader) *protocol.Problem {
	if problem := head.Check(parsed); problem != nil {
		return problem
	}
	if head.Size > l.HeaderBytes {
		return headerTooLarge(l.HeaderBytes)
	}
	if head.Length > l.BodyBytes {
		return BodyTooLarge(l.BodyBytes)
	}
	if l.ChecksHost != nil && !l.ChecksHost(head.Target) {
		return nil
	}
	return l.Hosts.Check(head.Host)
}

// DefaultHosts restricts the Host header for the targets that match, unless l already has an
// allowlist.
func (l *Limits) DefaultHosts(hosts http1.Hosts, match func(target []byte) bool) {
	if len(l.Hosts) == 0 && len(hosts) > 0 {
		l.Hosts, l.ChecksHost = hosts, match
	}
}

// ReadProblem converts an error from reading a request into a response. If a limit was exceeded,
// the message mentions the corresponding setting.
func ReadProblem(err error, l *Limits) *protocol.Problem {
	switch {
	case errors.As(err, new(*fasthttp.ErrSmallBuffer)):
		return headerTooLarge(l.HeaderBytes)
	case errors.Is(err, fasthttp.ErrBodyTooLarge):
		return BodyTooLarge(l.BodyBytes)
	case errors.Is(err, ErrNoMemory):
		return closingProblem(fasthttp.StatusServiceUnavailable, protocol.CodeOverloaded,
			fmt.Sprintf("not enough memory for another large request body or response for this client; "+
				"all clients share a limit of %d bytes; retry later", l.MemoryBytes))
	case errors.Is(err, ErrClientGone):
		return ErrClientGone
	case errors.Is(err, errEvicted):
		return closingProblem(fasthttp.StatusServiceUnavailable, codeTooManyConns,
			"this connection is being closed to make room for others; retry the request")
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, fasthttp.ErrTimeout):
		return closingProblem(fasthttp.StatusRequestTimeout, "request_timeout",
			fmt.Sprintf("timed out reading the request: headers must arrive within %v (header timeout), "+
				"and the body must not stall for %v (body timeout)", l.HeaderTimeout, l.BodyTimeout))
	}
	return protocol.BadRequest("the request is not valid HTTP/1.1; check the request line, the headers " +
		"(one Host, at most one Content-Length) and the framing of the body; lines must end in CR LF")
}

// BodyTooLarge returns the error for a body larger than limit bytes.
func BodyTooLarge(limit int) *protocol.Problem {
	return closingProblem(fasthttp.StatusRequestEntityTooLarge, "body_too_large",
		fmt.Sprintf("the request body must not exceed %d bytes (max body bytes)", limit))
}

func headerTooLarge(limit int) *protocol.Problem {
	return closingProblem(fasthttp.StatusRequestHeaderFieldsTooLarge, "header_too_large",
		fmt.Sprintf("request line and headers must fit in %d bytes (max header bytes)", limit))
}

const codeTooManyConns = "too_many_connections"

var errTooManyConns = closingProblem(fasthttp.StatusServiceUnavailable, codeTooManyConns,
	"all connections are in use; close some or retry later")

// closingProblem returns an error response that also closes the connection.
func closingProblem(status int, code, message string) *protocol.Problem {
	return &protocol.Problem{Status: status, Code: code, Message: message, Close: true}
}

// httpsOnly returns the error for a plaintext request to a port that requires TLS. host may be
// empty.
func httpsOnly(host []byte) *protocol.Problem {
	return protocol.NewProblem(fasthttp.StatusBadRequest, protocol.CodeHTTPSOnly,
		"this port accepts only HTTPS: use https://"+cmp.Or(fmt.Sprintf("%.260s", host), " instead of http://"))
}
