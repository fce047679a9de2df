// Package http1 implements the HTTP/1 message rules shared by the nodes and the balancer. fasthttp
// parses the headers but accepts some that two parsers could interpret differently. This package
// rejects those (RFC 9112, sections 2.2, 3, 5.2, 6.1 and 11.2) and decodes chunked bodies.
package http1

import (
	"bytes"
	"slices"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Head holds a parsed request line and headers. Its slices point into the fasthttp.RequestHeader
// that was passed to Check.
type Head struct {
	Method   []byte
	Target   []byte  // path and query, or "*"
	Host     []byte  // nil if absent, which HTTP/1.0 allows
	Fields   []Field // all headers, in their original order and case
	Length   int     // body length in bytes, or Chunked or Unframed
	Upgrade  []byte  // value of the Upgrade header, or nil
	Size     int     // size of the request line and headers in bytes
	IsHTTP10 bool
}

// Special values for a body length. They match the ones fasthttp uses.
const (
	Chunked  = -1 // Transfer-Encoding is chunked
	Unframed = -2 // a request without a body, or a response that is read until EOF
)

// AllowsBody reports whether a response with the given status may have a body (RFC 9110, section
// 6.4.1).
func AllowsBody(status int) bool {
	return status >= fasthttp.StatusOK && status != fasthttp.StatusNoContent && status != fasthttp.StatusNotModified
}

// maxFields is the maximum number of header lines.
const maxFields = 200

// Check populates h from a parsed request and validates it. If the request is invalid, Check
// returns the error to send to the client, and only h.Method is guaranteed to be set.
func (h *Head) Check(parsed *fasthttp.RequestHeader) *protocol.Problem {
	*h = Head{Method: parsed.Method(), Target: parsed.RequestURI(), Fields: h.Fields[:0], Length: Unframed}
	h.Size = len(h.Method) + len(h.Target) + len("  HTTP/1.1\r\n") + len(parsed.RawHeaders())

	if problem := h.checkVersion(parsed.Protocol()); problem != nil {
		return problem
	}
	if problem := checkMethod(h.Method); problem != nil {
		return problem
	}
	if problem := h.checkFields(parsed); problem != nil {
		return problem
	}
	return h.checkTarget()
}

// Clone returns a copy of h that shares no memory with it.
func (h *Head) Clone() Head {
	all := make([]byte, 0, h.Size)
	keep := func(b []byte) []byte {
		if b == nil {
			return nil
		}
		all = append(all, b...)
		return slices.Clip(all[len(all)-len(b):])
	}

	clone := *h
	clone.Method, clone.Target, clone.Host, clone.Upgrade = keep(h.Method), keep(h.Target), keep(h.Host), keep(h.Upgrade)
	clone.Fields = make([]Field, len(h.Fields))
	for i, f := range h.Fields {
		clone.Fields[i] = Field{keep(f.Name), keep(f.Value)}
	}
	return clone
}

// HasBody reports whether the request has a chunked or non-empty body.
func (h *Head) HasBody() bool { return h.Length > 0 || h.Length == Chunked }

// Get returns the value of the first header with the given name, or nil if there is none.
func (h *Head) Get(name string) []byte {
	for i := range h.Fields {
		if h.Fields[i].Is(name) {
			return h.Fields[i].Value
		}
	}
	return nil
}

func (h *Head) checkVersion(version []byte) *protocol.Problem {
	h.IsHTTP10 = string(version) == "HTTP/1.0"
	if h.IsHTTP10 || string(version) == "HTTP/1.1" {
		return nil
	}
	return unsupportedVersion()
}

func unsupportedVersion() *protocol.Problem {
	return protocol.NewProblem(fasthttp.StatusHTTPVersionNotSupported, "version_not_supported",
		"this port accepts only HTTP/1.1 and HTTP/1.0")
}

func checkMethod(method []byte) *protocol.Problem {
	for _, c := range method {
		isUpper := c >= 'A' && c <= 'Z'
		if !isUpper && c != '-' && c != '_' {
			return protocol.NewProblem(fasthttp.StatusNotImplemented, "method_not_implemented",
				"the method must be upper-case letters only, such as GET")
		}
	}

	if string(method) == fasthttp.MethodConnect || string(method) == fasthttp.MethodTrace {
		problem := protocol.MethodNotAllowed("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS")
		problem.Message = "CONNECT and TRACE are not supported"
		return problem
	}
	return nil
}

// checkFields fills in h.Fields and validates each header.
func (h *Head) checkFields(parsed *fasthttp.RequestHeader) *protocol.Problem {
	// Count the lines first, because AllInOrder joins folded lines in place. fasthttp has already
	// rejected any CR that is not at the end of a line.
	raw := parsed.RawHeaders()
	lines := bytes.Count(raw, []byte("\n"))
	if lines != bytes.Count(raw, []byte("\r")) {
		return protocol.BadRequest("lines must end in CR LF")
	}
	if lines > maxFields+1 {
		return protocol.NewProblem(fasthttp.StatusRequestHeaderFieldsTooLarge, "header_too_large",
			"a request may have at most 200 header lines")
	}

	for name, value := range parsed.AllInOrder() {
		h.Fields = append(h.Fields, Field{name, value})
	}
	if lines > len(h.Fields)+1 { // +1 for the blank line that ends the headers
		return protocol.BadRequest("a header is folded over two lines (obs-fold), which RFC 9112 forbids")
	}

	for i := range h.Fields {
		if problem := h.checkField(&h.Fields[i]); problem != nil {
			return problem
		}
	}
	return nil
}

func (h *Head) checkField(f *Field) *protocol.Problem {
	switch {
	case bytes.IndexByte(f.Name, ' ') >= 0:
		return protocol.BadRequest("invalid HTTP/1.1: header names must not contain spaces")
	case f.Is(fasthttp.HeaderHost):
		if !isValidHost(f.Value) {
			return protocol.BadRequest("Host must be a name or an address, with an optional port")
		}
		h.Host = f.Value
	case f.Is(fasthttp.HeaderContentLength):
		length, _ := fasthttp.ParseUint(f.Value) // already validated by fasthttp
		return h.setLength(length)
	case f.Is(fasthttp.HeaderTransferEncoding):
		if !EqualFold(f.Value, "chunked") {
			return protocol.BadRequest("the only supported Transfer-Encoding is chunked")
		}
		return h.setLength(Chunked)
	case f.Is(fasthttp.HeaderExpect) && !EqualFold(f.Value, "100-continue"):
		return protocol.NewProblem(fasthttp.StatusExpectationFailed, "expectation_failed",
			"the only supported expectation is 100-continue")
	case f.Is(fasthttp.HeaderUpgrade):
		h.Upgrade = f.Value
	}
	return nil
}

func (h *Head) setLength(length int) *protocol.Problem {
	if h.Length != Unframed {
		return protocol.BadRequest("a request must not have both Content-Length and Transfer-Encoding")
	}
	h.Length = length
	return nil
}

// checkTarget validates the request target. If it is in absolute form (RFC 9112, section 3.2.2),
// the scheme and authority are stripped.
func (h *Head) checkTarget() *protocol.Problem {
	// Parsers disagree about fragments: some treat them as part of the path and others strip them.
	if bytes.IndexByte(h.Target, '#') >= 0 {
		return protocol.BadRequest("the request target must not contain a fragment; encode # as %23")
	}
	if h.Target[0] == '/' || string(h.Target) == "*" {
		return nil
	}

	scheme, rest, _ := bytes.Cut(h.Target, []byte("://"))
	end := bytes.IndexAny(rest, "/?")
	if end < 0 {
		end = len(rest)
	}

	// The authority must match Host, or two parsers could route the request to different sites.
	isHTTP := EqualFold(scheme, "http") || EqualFold(scheme, "https")
	if !isHTTP || !bytes.EqualFold(rest[:end], h.Host) {
		return protocol.BadRequest("the request target must be a path, or an http URL that matches the Host header")
	}

	h.Target = rest[end:]
	if len(h.Target) == 0 || h.Target[0] == '?' {
		h.Target = append([]byte("/"), h.Target...)
	}
	return nil
}

// TLSHandshakeByte is the first byte of a TLS handshake. It can never start an HTTP request.
const TLSHandshakeByte = 0x16

// CheckProtocol returns an error if the first bytes of a connection belong to a protocol other than
// HTTP/1. Without this check, fasthttp would either wait for a newline or return a generic error.
func CheckProtocol(start []byte) *protocol.Problem {
	const noMethod = "invalid HTTP/1.1: a request must start with a method"
	var problem *protocol.Problem
	switch {
	case bytes.HasPrefix(start, []byte{TLSHandshakeByte}):
		problem = protocol.BadRequest(noMethod)
		problem.Warning = "a client tried TLS, but this port accepts only HTTP/1.1; " +
			"use http:// instead of https:// in the client's URL"
	case bytes.HasPrefix(start, []byte("PRI * HTTP/2.0")):
		problem = unsupportedVersion()
		problem.Warning = "a client tried HTTP/2, but this port accepts only HTTP/1.1; " +
			"gRPC requires HTTP/2 and is not supported"
	case bytes.HasPrefix(start, []byte("PROXY ")), bytes.HasPrefix(start, []byte("\r\n\r\n\x00")):
		problem = BadProxyHeader()
	case bytes.ContainsFunc(start[:min(len(start), len("GET"))], isBinary):
		problem = protocol.BadRequest(noMethod)
	}
	return problem
}

// isBinary reports whether c is neither printable ASCII nor a line ending, and so cannot appear at
// the start of a request.
func isBinary(c rune) bool { return (c < ' ' && c != '\r' && c != '\n') || c > '~' }

// BadProxyHeader returns the error for an invalid or untrusted PROXY header.
func BadProxyHeader() *protocol.Problem {
	problem := protocol.BadRequest("a PROXY header must be valid and come from a trusted proxy")
	problem.Warning = "rejected a PROXY header: only dengine-lb accepts them, and only from addresses in trusted-proxies"
	return problem
}
