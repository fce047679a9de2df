package message

import (
	"bytes"
	"fmt"
	"net"
	"strconv"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Request turns the head of a client's request into the one that a backend gets. It keeps its
// buffers between requests.
type Request struct {
	Upgrade []byte // the protocol to which the connection may switch; nil if there is none
	ID      []byte // see IDHeader
	// MayLogIn is true if the backend may take the request's user for that of the connection.
	MayLogIn bool

	head    *http1.Head
	options options
	out     fasthttp.Request
	scratch []byte
}

// Read makes head the request. It returns an error if the request must be rejected. ID is set even
// then.
func (r *Request) Read(head *http1.Head) *protocol.Problem {
	r.head = head
	if id := head.Get(IDHeader); isID(id) {
		r.ID = append(r.ID[:0], id...)
	} else {
		r.ID = appendNewID(r.ID[:0])
	}
	r.options = r.options[:0]
	r.MayLogIn = false
	for _, field := range head.Fields {
		switch {
		case field.Is(fasthttp.HeaderConnection):
			r.options.add(field.Value)
		case field.Is(fasthttp.HeaderAuthorization) && namesConnectionScheme(field.Value):
			r.MayLogIn = true
		}
	}
	if len(r.options) > maxOptions {
		return protocol.BadRequest(fmt.Sprintf("the Connection header may list at most %d options", maxOptions))
	}
	for _, option := range r.options {
		if endToEnd.has(option) {
			return protocol.BadRequest("the Connection header lists " + string(option) +
				", which is meant for the server that answers the request")
		}
	}
	r.Upgrade = nil
	asksToSwitch := len(head.Upgrade) > 0 && r.options.has([]byte("upgrade"))
	if asksToSwitch && !head.IsHTTP10 && !bypasses(head.Upgrade) {
		r.Upgrade = head.Upgrade
	}
	return nil
}

// bypasses reports whether requests in a protocol would bypass the balancer's rules: HTTP/2 without
// TLS (h2c), HTTP inside TLS (RFC 2817), which Apache HttpClient offers with every GET, and the
// protocol in which the balancer itself sends requests to nodes.
func bypasses(upgrade []byte) bool {
	lower := bytes.ToLower(upgrade)
	return bytes.Contains(lower, []byte("h2c")) || bytes.HasPrefix(lower, []byte("tls/")) ||
		bytes.Contains(lower, []byte(protocol.Mux))
}

// Client is the connection that a request came over.
type Client interface {
	IP() []byte // the client's address without the port
	LocalAddr() net.Addr
	Scheme() string // http or https
}

// Build returns the request for a backend, without its body and the header that frames it. The
// result is valid until the next call. All headers that concern the client's connection are
// replaced, and the others keep their order and case. If isTrusted is true, the client is a proxy
// whose information about its own client is passed on.
func (r *Request) Build(from Client, isTrusted bool) *fasthttp.Request {
	head := r.head
	r.out.Reset()
	out := &r.out.Header
	out.DisableNormalizing()
	out.DisableSpecialHeader()
	out.SetNoDefaultContentType(true)
	out.SetMethodBytes(head.Method)
	out.SetRequestURIBytes(head.Target)
	if head.Host != nil {
		out.AddBytesV(fasthttp.HeaderHost, head.Host)
	} else { // HTTP/1.0 allows a request without it, and HTTP/1.1 does not
		out.Add(fasthttp.HeaderHost, from.LocalAddr().String())
	}
	hasProto := false
	hasHost := false
	chain := r.scratch[:0] // the addresses for X-Forwarded-For
	for i := range head.Fields {
		field := &head.Fields[i]
		switch {
		case replacedInRequests.has(field.Name) || r.options.has(field.Name):
			// The header concerns only the client's connection, or the balancer sets it.
		case !claimsForwarding(field.Name):
			out.AddBytesKV(field.Name, field.Value)
		case !isTrusted:
			// Any client could forge a header about forwarding.
		case !field.Is(fasthttp.HeaderXForwardedFor):
			out.AddBytesKV(field.Name, field.Value)
			hasProto = hasProto || field.Is(fasthttp.HeaderXForwardedProto)
			hasHost = hasHost || field.Is(fasthttp.HeaderXForwardedHost)
		case len(field.Value) > 0:
			chain = append(chain, field.Value...)
			chain = append(chain, ", "...)
		}
	}
	r.scratch = append(chain, from.IP()...)
	out.AddBytesV(fasthttp.HeaderXForwardedFor, r.scratch)
	if !hasProto {
		out.Add(fasthttp.HeaderXForwardedProto, from.Scheme())
	}
	if !hasHost && head.Host != nil {
		out.AddBytesV(fasthttp.HeaderXForwardedHost, head.Host)
	}
	out.AddBytesV(IDHeader, r.ID)
	if r.Upgrade != nil {
		out.Add(fasthttp.HeaderConnection, "Upgrade")
		out.AddBytesV(fasthttp.HeaderUpgrade, r.Upgrade)
	}
	return &r.out
}

// AddNumber adds a header with a decimal value to the result of Build.
func (r *Request) AddNumber(name string, n uint64) {
	r.scratch = strconv.AppendUint(r.scratch[:0], n, 10)
	r.out.Header.AddBytesV(name, r.scratch)
}

// forwardingHeaders are headers that describe the client of a proxy, in addition to those that begin with
// X-Forwarded-. CGI applications would use Proxy as a proxy for their own requests (httpoxy).
var forwardingHeaders = namesOf("Forwarded", "Proxy", "True-Client-IP", "X-Client-IP",
	"X-Original-URL", "X-Real-IP", "X-Rewrite-URL")

// claimsForwarding reports whether a header describes the client of a proxy, or imitates a header
// that proxies control: WSGI and CGI applications do not distinguish underscores from hyphens.
func claimsForwarding(name []byte) bool {
	if bytes.IndexByte(name, '_') >= 0 {
		name = bytes.ReplaceAll(name, []byte("_"), []byte("-"))
		return claimsForwarding(name) || replacedInRequests.has(name) || http1.HasPrefixFold(name, "Dengine-")
	}
	return forwardingHeaders.has(name) || http1.HasPrefixFold(name, "X-Forwarded-")
}
