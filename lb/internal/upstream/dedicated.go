package upstream

import (
	"cmp"
	"runtime"
	"time"

	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/valyala/fasthttp"
)

// earlyResponseTimeout is how long to wait for a response from a backend that has stopped reading
// the request.
const earlyResponseTimeout = 100 * time.Millisecond

// sendDedicated sends the request on a dedicated connection rather than a mux.
func (t *Trip) sendDedicated() Result {
	conns := t.order.Backend.Pool
	connectBy := time.Now().Add(t.order.Backend.Timeouts.Raise(t.order.ConnectTimeout))
	if t.deadline.Before(connectBy) {
		connectBy = t.deadline
	}
	want := pool.Want{
		Client:   t.req.ClientAddr,
		Owner:    t.req.Client.Conn(),
		NeedsNew: t.order.NeedsNewConn,
		IsFinal:  t.req.Upload != nil || (!t.req.IsRead && !t.order.CanReplay),
	}
	conn, err := conns.Get(t.env.DialCtx, want, connectBy)
	if err != nil {
		return t.unreachable(err)
	}

	if !t.req.IsRead && t.req.Client.Conn().CheckClient() != nil {
		// The client disconnected, perhaps while we were waiting for the connection.
		conns.Put(conn)
		return t.failed(ErrClientGone)
	}

	// Binding the connection ensures that it is closed when the leader changes, so the write cannot
	// get stuck on a hung former leader.
	if t.order.CanReplay && !conns.BindToLeader(conn, t.order.Epoch) {
		conns.Put(conn)
		return t.unreachable(pool.ErrNewLeader)
	}

	t.conn = conn
	if err := t.roundTrip(conn); err != nil {
		result := t.failed(err)
		result.Sent = conn.Wrote
		result.Reused = conn.Used
		if result.Reused && result.Kind == retry.Broken {
			conns.RecordClose(conn)
		}
		t.Discard()
		return result
	}

	response := &t.response
	complete := t.isBuffered() && response.Status != fasthttp.StatusSwitchingProtocols
	// Don't block on an unfinished upload here. The client may be waiting to see the response
	// before it sends the rest.
	stillUploading := t.req.Upload != nil && t.mustFinishBody()

	if complete && !stillUploading { // release the connection without waiting for the client
		t.finishSender()
		t.conn = nil
		conns.Release(conn, response.KeepAlive)
	}

	return t.responded()
}

// writeRequest writes the request to conn. A large or streamed body is sent in the background by a
// bodySender.
func (t *Trip) writeRequest(conn *pool.Conn) error {
	complete := t.serialize()
	_ = conn.SetWriteDeadline(t.deadline) // Write will report any error
	_, err := conn.Write(t.wire)
	if err == nil && !complete {
		t.startSender(conn)
	}
	return err
}

// roundTrip sends the request and reads the response headers, along with the body unless it has to
// be streamed.
func (t *Trip) roundTrip(conn *pool.Conn) error {
	sendErr := t.writeRequest(conn)
	if sendErr != nil && !conn.Wrote {
		return sendErr
	}
	if sendErr != nil { // the backend may have responded without reading the whole request
		t.deadline = time.Now().Add(earlyResponseTimeout)
	}

	if t.env.Traffic.InFlight.Load() > 1 {
		runtime.Gosched() // the response often arrives while we yield, saving a system call
	}

	conn.Supervisor = t // reads on conn now consult t.NextTimeout
	response := &t.response
	expectation := httpmsg.Expectation{
		IsHead:       string(t.req.Client.Head.Method) == fasthttp.MethodHead,
		AllowUpgrade: t.req.Headers.Upgrade != nil,
	}
	err := response.Read(conn.Reader, expectation, t.forwardInterim)
	t.phase = waiting

	if err == nil {
		conn.RecordResponse(response)
		err = t.acceptResponse(conn)
	}
	if err != nil || t.uploadFailed() {
		return cmp.Or(sendErr, t.senderError(), err) // prefer send errors, which happened first
	}

	if sendErr != nil { // the backend would parse the next request as the rest of this one
		response.KeepAlive = false
	}
	if t.req.Target == Service && t.req.Client.Head.HasBody() { // no response proves that it was read
		conn.Owner = t.req.Client.Conn()
	}
	if t.bodyLooksUnread() { // the backend might parse the body as further requests
		response.KeepAlive = false
	}
	if conn.Owner != nil && !t.mayKeepPrivate() {
		response.KeepAlive = false
	}
	if t.req.Headers.ConnectionAuth { // the next client would inherit the login
		response.KeepAlive = false
	}

	return nil
}

// acceptResponse validates the response headers and buffers the body if possible.
func (t *Trip) acceptResponse(conn *pool.Conn) error {
	if err := t.checkSequence(); err != nil {
		return err
	}
	return t.bufferResponse(conn)
}

// bodyLooksUnread reports whether there is reason to think that the backend has answered an app request
// without reading its body, so that even a private connection should not be reused.
func (t *Trip) bodyLooksUnread() bool {
	head := &t.req.Client.Head
	switch {
	case t.req.Target == NodeAPI || !head.HasBody():
		return false
	case t.sender.running():
		return true
	case t.req.Target == Route:
		return false
	}

	switch string(head.Method) {
	case fasthttp.MethodGet, fasthttp.MethodHead, fasthttp.MethodDelete, fasthttp.MethodOptions:
		return true // these don't normally have a body (RFC 9110, section 9.3)
	}
	return false
}

// mayKeepPrivate reports whether a connection that has carried a body can serve the same client connection
// again. It cannot if that is a proxy's, whose next request may be another user's. Not every proxy identifies
// itself, so the connection is also closed after a refusal, which can be a redirect to a login page.
func (t *Trip) mayKeepPrivate() bool {
	refused := t.response.Status >= fasthttp.StatusMultipleChoices
	isProxied := t.req.Limits.Trusts(t.req.Client.Conn().Client()) || t.req.Headers.MentionsProxy()
	return !refused && !isProxied
}

// checkSequence verifies that the response matches the write's sequence number, if it has one.
func (t *Trip) checkSequence() error {
	if t.order.Sequence == 0 {
		return nil
	}
	return t.response.CheckSequence(t.order.Sequence)
}

// forwardInterim relays a 1xx response to the client immediately. We don't use fasthttp's
// EarlyHints because it only sends Link headers. Write errors are ignored, since they will recur on
// the final response.
func (t *Trip) forwardInterim() {
	if t.req.Client.Head.IsHTTP10 || t.req.Client.Head.HasBody() || t.isWatching {
		return
	}

	var head fasthttp.ResponseHeader
	head.DisableNormalizing()
	t.response.CopyTo(&head, httpmsg.Overrides{})
	_, _ = head.WriteTo(t.req.Client.Conn())
}
