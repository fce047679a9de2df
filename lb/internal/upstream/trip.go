// Package upstream carries a request to a backend and its response back to the client. It does not
// choose backends or retry: package proxy gives an Order for each attempt and judges the Result.
//
// An attempt uses either a mux (mux.go) or a dedicated connection (dedicated.go), where it buffers as
// much of the response as it can (responsebody.go). Nothing but interim responses reaches the client
// until the caller forwards the last attempt's response (forward.go). Only a watch (watch.go) makes further
// attempts after that.
//
// Only one goroutine at a time uses a Trip. Helper goroutines exist only for long-running requests: one
// sends a large body (bodysender.go), one waits for the client of a quiet stream to leave (stream.go), and
// one copies the reverse direction of a tunnel. All of them are done by the time Close returns. Streams ends
// streamed responses and tunnels from the outside, and identical watches share a stream (sharedwatch.go).
package upstream

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/mux"
	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
)

// Env holds what all trips share.
type Env struct {
	DialCtx  context.Context // cancelling it aborts backend dials
	Registry *routing.Registry
	Traffic  *traffic.Traffic
	Streams  *Streams

	Stopping       *atomic.Bool      // long polls are being ended, so check on them often
	ResponseShares *connlimit.Shares // memory for large responses, per client; see reserveResponse
}

// An Order describes one attempt.
type Order struct {
	Backend *routing.Backend
	Cluster string // see protocol.HeaderCluster

	Start          time.Time
	Deadline       time.Time     // for the response; it moves while a body is being transferred
	ConnectTimeout time.Duration // before it is raised for a slow node
	NeedsNewConn   bool          // don't use an idle connection

	Mux *pool.Mux // tried before a dedicated connection, unless it is nil

	Waited  time.Duration // how long a long poll has waited already
	Elapsed time.Duration // see protocol.HeaderElapsed

	// CanReplay is set for a write that the cluster deduplicates. Its attempt is aborted if another backend
	// becomes the leader after Epoch.
	CanReplay bool
	Epoch     uint64

	// The remaining fields are set only for a numbered write.
	Session  string
	Sequence uint64
	Withdraw bool // see protocol.HeaderWithdraw
}

// A Trip makes the attempts for one request, one at a time. It can be reused after Close, which keeps
// its buffers so that requests don't allocate.
type Trip struct {
	env      Env
	req      *Request
	watcher  Watcher
	reserved int // bytes counted in Env.ResponseShares

	isWatching bool // the client has the head of a watch's response, so attempts only resume it

	attempt // current or most recent

	response httpmsg.Response
	wire     []byte        // serialised request
	bodyBuf  []byte        // backs attempt.body
	chunks   []*copyBuffer // response body, if large and buffered; all but the last are full
	call     mux.Call
}

// A phase is how far an attempt has got. Phases can be skipped but never repeat.
type phase uint8

const (
	sending   phase = iota // a bodySender has started, and the deadline does not account for it yet
	waiting                // for the response
	buffering              // a response body that the backend has ready
)

// attempt is the state that starts afresh with each Order.
type attempt struct {
	order         Order
	phase         phase
	deadline      time.Time
	conn          *pool.Conn  // nil once there is nothing left to read
	sender        *bodySender // nil if the request was sent in a single write
	body          []byte      // the part of a small response body read so far; usually all of it
	relayed       int64       // bytes of the response body that Relay has sent
	isLongRunning bool        // counted as long-running by the backend's pool
	abandoned     error       // the Watcher's reason for giving up, if it has

	// These fields tell whether the backend is answering other requests.
	responses   uint64    // the backend's response count at the last check
	respondedAt time.Time // when the count last changed
}

// Open prepares t to send req. The caller must call Close.
func (t *Trip) Open(env Env, req *Request, watcher Watcher) {
	t.env = env
	t.req = req
	t.watcher = watcher
}

// Run makes one attempt. Before the next one, the caller must call Discard.
func (t *Trip) Run(order Order) Result {
	t.untrackLongRunning()
	t.releaseChunks()

	backend := order.Backend
	t.attempt = attempt{
		order:       order,
		phase:       waiting,
		deadline:    order.Deadline,
		responses:   backend.Outlier.Responses.Load(),
		respondedAt: order.Start,
	}
	if err := t.admit(); err != nil {
		return t.unreachable(err)
	}

	backend.Requests.Add(1)
	backend.InFlight.Add(1)
	defer backend.InFlight.Add(-1)

	result, usedMux := t.sendMuxed()
	if !usedMux {
		result = t.sendDedicated()
	}

	if result.Kind != retry.Responded && result.Kind != retry.ClientGone {
		backend.Errors.Add(1)
	}
	return result
}

// Discard closes the attempt's connection if the response has not been fully read.
func (t *Trip) Discard() {
	if t.conn != nil {
		t.abortSender()
		t.order.Backend.Pool.Drop(t.conn)
		t.conn = nil
	}
}

// Close releases the request's resources. It does nothing if t is not open.
func (t *Trip) Close() {
	t.untrackLongRunning()
	t.Discard()
	t.releaseResponse()

	t.attempt = attempt{}
	t.isWatching = false
	t.Open(Env{}, nil, nil)
}
