package upstream

import (
	"io"
	"net/netip"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/valyala/fasthttp"
)

// A Target is the kind of handler that a request is for.
type Target uint8

const (
	NodeAPI Target = iota // the nodes' own API
	Route                 // a handler in an application that embeds the nodes
	Service               // anything else, usually another service
)

// A Request is what a Trip needs to know about a client's request. It is the same for every attempt.
type Request struct {
	Client     *httpserver.Exchange
	ClientAddr netip.Addr // key for per-client limits; see httpserver.Exchange.Client
	Headers    *httpmsg.Request
	Upload     io.Reader // streamed body; nil if it is fully buffered in Client.Body
	Limits     *httpserver.Limits

	Target        Target
	IsRead        bool
	IsLongPoll    bool
	IsWatch       bool // it asks a node for a stream of changes
	IsLongRunning bool // known in advance to hold its connection for a long time

	// Timeout replaces the attempt's deadline once a streamed request body has been sent, and whenever
	// part of a buffered response arrives.
	Timeout time.Duration

	// IdleTimeout is how long a streamed response or a tunnel can be silent. StrandedTimeout applies
	// instead if its backend appears to be dead.
	IdleTimeout, StrandedTimeout time.Duration

	MuxTimeout time.Duration // how long a read stays on a mux that delivers no responses
}

// buildRequest returns the outgoing request for the attempt, without the body.
func (t *Trip) buildRequest() *fasthttp.Request {
	headers := t.req.Headers
	conn := t.req.Client.Conn()
	request := headers.Build(conn, t.req.Limits.Trusts(conn.Client()))

	order := &t.order
	if order.Cluster != "" {
		// Identify the cluster, in case a different node has taken over the address since the last
		// health check.
		request.Header.Add(protocol.HeaderCluster, order.Cluster)
	}
	if order.Sequence != 0 {
		request.Header.Add(protocol.HeaderSession, order.Session)
		headers.AddUint(protocol.HeaderSequence, order.Sequence)
	}
	if order.Withdraw {
		request.Header.Add(protocol.HeaderWithdraw, "true")
	}
	if t.req.IsLongPoll {
		headers.AddUint(protocol.HeaderWaited, uint64(order.Waited.Milliseconds()))
	}
	if t.req.IsWatch {
		headers.AddUint(protocol.HeaderElapsed, uint64(order.Elapsed.Milliseconds()))
	}
	return request
}

// serialize writes the request headers to t.wire, followed by the body if it is small and
// buffered. It reports whether t.wire holds the complete request.
func (t *Trip) serialize() (complete bool) {
	request := t.buildRequest()
	body := t.req.Client.Body
	switch length := t.req.Client.Head.Length; {
	case length == http1.Unframed:
	case t.req.Upload == nil:
		t.req.Headers.AddUint(fasthttp.HeaderContentLength, uint64(len(body)))
	case length == http1.Chunked:
		request.Header.Add(fasthttp.HeaderTransferEncoding, "chunked")
	default:
		t.req.Headers.AddUint(fasthttp.HeaderContentLength, uint64(length))
	}

	t.wire = request.Header.AppendBytes(t.wire[:0])
	if t.req.Upload != nil || len(body) > httpmsg.MaxSmallRequest {
		return false
	}
	t.wire = append(t.wire, body...)
	return true
}
