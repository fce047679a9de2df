package proxy

import (
	"bytes"
	"cmp"
	"net/url"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
	"github.com/valyala/fasthttp"
)

// nodeTimeout is the usual response timeout for the node API; see nodeAPITimeout.
const nodeTimeout = 30 * time.Second

// A timeoutSource says what set a request's timeout, so that an error can name it.
type timeoutSource uint8

const (
	fromBackendTimeout timeoutSource = iota
	fromHoldTimeout
	fromNodeTimeout
)

func (s timeoutSource) String() string {
	return [...]string{
		fromBackendTimeout: "--backend-timeout",
		fromHoldTimeout:    "--hold-timeout",
		fromNodeTimeout:    "the timeout for a node's API; a longer --hold-timeout raises it",
	}[s]
}

// maxKeyReadBody is the size of the largest POST /kv/get that counts as a key read. It is enough
// for a few keys, or for one of ordinary length.
const maxKeyReadBody = 256

// maxSmallTxn is the size of the largest transaction whose stored result cannot use up space that other
// writes need. Each slot is guaranteed this much for its result, and a result is smaller than its
// request.
const maxSmallTxn = 256

// A plan says how a request is handled. It does not change between attempts.
type plan struct {
	// Set by classify.
	class    retry.Class
	endpoint protocol.Endpoint
	target   upstream.Target
	pollWait time.Duration // how long a long poll may block; zero for other requests
	isWatch  bool          // it may be answered with a stream of changes

	// timeout is how long to wait for a backend to start responding. For a read, it covers all attempts
	// and holds combined.
	timeout       time.Duration
	timeoutSource timeoutSource // of timeout, without pollWait
	holdTimeout   time.Duration // how long the request may wait for a backend

	// Set by withBody.
	isStreamed    bool // the body can be sent only once
	isLongRunning bool // see upstream.Request.IsLongRunning
	isKeyRead     bool // a single-key GET, or a small POST /kv/get, which is how our clients read one key
	canNumber     bool // a write that is eligible for a sequence number
	hasKey        bool // a write to /kv, other than a batch, whose Idempotency-Key can stand in for a number
	isSmallWrite  bool // a small write to /kv, other than a batch
	needsAck      bool // the cluster may store a large response under the write's number
}

// isRead reports whether the request is safe to retry on any backend. Everything else is a write.
func (p *plan) isRead() bool { return p.class == retry.Read }

// classify returns the part of the plan that follows from a request's headers.
func classify(head *http1.Head, view *routing.View, settings *Settings) plan {
	endpoint := view.MatchEndpoint(head.Method, head.Target)
	p := plan{
		class:       settings.ReadPaths.Classify(head.Method, head.Target, endpoint),
		endpoint:    endpoint,
		pollWait:    parsePollWait(endpoint, head.Target),
		isWatch:     endpoint == protocol.EndpointList && acceptsEvents(head),
		timeout:     settings.BackendTimeout,
		holdTimeout: settings.HoldTimeout,
	}

	switch {
	case endpoint != protocol.EndpointNone:
		p.target = upstream.NodeAPI
		p.timeout, p.timeoutSource = nodeAPITimeout(settings)
		p.timeout += p.pollWait
	case view.HasRoutes():
		p.target = upstream.Route
	default:
		p.target = upstream.Service
	}

	// A batch takes no other parameters, so there is no need to parse the query.
	const failFastBatch = protocol.PathBatch + "?" + protocol.ArgFailFast
	value, hasFlag := bytes.CutPrefix(head.Target, []byte(failFastBatch))
	if endpoint == protocol.EndpointBatch && hasFlag && !bytes.HasPrefix(value, []byte("=false")) {
		p.holdTimeout = min(settings.HoldTimeout, protocol.FailFastHold)
	}
	return p
}

// nodeAPITimeout returns nodeTimeout, raised to HoldTimeout and capped at BackendTimeout.
func nodeAPITimeout(settings *Settings) (time.Duration, timeoutSource) {
	switch {
	case settings.BackendTimeout <= max(nodeTimeout, settings.HoldTimeout):
		return settings.BackendTimeout, fromBackendTimeout
	case settings.HoldTimeout >= nodeTimeout:
		return settings.HoldTimeout, fromHoldTimeout
	}
	return nodeTimeout, fromNodeTimeout
}

// A bodyShape describes what follows a request's headers.
type bodyShape struct {
	size       int  // bytes buffered
	isStreamed bool // there is more than that
	isUpgrade  bool // the client asked to switch protocols
}

// withBody completes the plan once the body has been buffered.
func (p plan) withBody(head *http1.Head, body bodyShape) plan {
	p.isStreamed = body.isStreamed
	p.isLongRunning = body.isStreamed || body.isUpgrade || p.pollWait > 0 || p.isWatch

	if p.isRead() {
		plainGet := string(head.Method) == fasthttp.MethodGet && head.Length == http1.Unframed
		singleGet := p.endpoint == protocol.EndpointGet && p.pollWait == 0 && plainGet
		smallGetMany := p.endpoint == protocol.EndpointGetMany && !body.isStreamed && body.size <= maxKeyReadBody
		p.isKeyRead = singleGet || (smallGetMany && !bytes.Contains(head.Target, []byte(protocol.ArgLarge)))
		return p
	}

	// There is no point in numbering a streamed body, which cannot be replayed, or a write to another
	// service, which would ignore the number.
	isRoute := p.target == upstream.Route
	p.canNumber = !body.isStreamed && (p.endpoint.IsWrite() || (isRoute && !body.isUpgrade))
	isSingleWrite := p.endpoint.IsWrite() && p.endpoint != protocol.EndpointBatch
	p.hasKey = p.canNumber && isSingleWrite && len(head.Get(protocol.HeaderIdempotencyKey)) > 0
	p.isSmallWrite = p.canNumber && isSingleWrite && body.size <= httpmsg.MaxSmallRequest

	isLargeTxn := body.size > maxSmallTxn && p.endpoint == protocol.EndpointTxn
	p.needsAck = isRoute || isLargeTxn
	return p
}

// acceptsStaleData reports whether a read of the node API asks for eventual consistency. It is not part of
// the plan, because it matters only while no node is ready.
func acceptsStaleData(head *http1.Head) bool {
	_, query, _ := bytes.Cut(head.Target, []byte("?"))
	values, _ := url.ParseQuery(string(query)) // leave validation to the node
	return cmp.Or(values.Get("consistency"), string(head.Get(protocol.HeaderConsistency))) == "eventual"
}

// acceptsEvents reports whether a GET names server-sent events in its Accept header. The node weighs that
// against any other types.
func acceptsEvents(head *http1.Head) bool {
	for _, field := range head.Fields {
		if !field.Is(fasthttp.HeaderAccept) {
			continue
		}
		for element := range http1.Elements(field.Value) {
			if http1.IsMediaType(element, protocol.EventStreamType) {
				return string(head.Method) == fasthttp.MethodGet
			}
		}
	}
	return false
}

// parsePollWait returns how long a long poll asks to wait, or 0 if the request is not a long poll.
func parsePollWait(endpoint protocol.Endpoint, target []byte) time.Duration {
	_, query, _ := bytes.Cut(target, []byte("?"))
	isRead := endpoint == protocol.EndpointGet || endpoint == protocol.EndpointList
	if !isRead || !bytes.Contains(query, []byte(protocol.ArgWait)) {
		return 0
	}

	values, _ := url.ParseQuery(string(query)) // leave validation to the node
	wait, _ := protocol.ParseWait(values.Get(protocol.ArgWait))
	return wait
}
