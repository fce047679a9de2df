package proxy

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
	"github.com/dengine/dengine/lb/internal/upstream"
	"github.com/valyala/fasthttp"
)

// An exchange takes one client request from its arrival until the response is complete. Exchanges are
// pooled, and hold their parts by value, so that requests don't allocate.
//
// Only one goroutine at a time uses an exchange. A streamed response or a tunnel outlives Serve, in
// which case the server's callback calls finish.
type exchange struct {
	proxy  *Proxy
	req    request
	waiter waiter
	policy policy // points to read or write; nil if the request was rejected
	read   readPolicy
	write  writePolicy
	slot   slot

	backend     *routing.Backend // of the last attempt, if any
	muxFailures int              // attempts that broke or timed out on a mux
	record      traffic.Record   // for metrics and the access log

	// These are kept for the next request because of their buffers.
	headers *httpmsg.Request
	trip    *upstream.Trip
}

var exchangePool = sync.Pool{New: func() any {
	return &exchange{headers: new(httpmsg.Request), trip: new(upstream.Trip)}
}}

// start sets up the parts for a request that has been accepted. Its timeouts start here, so they
// exclude the time spent buffering the body.
func (x *exchange) start() {
	p := x.proxy
	x.waiter = waiter{proxy: p, req: &x.req}
	if x.req.isRead() {
		x.read.start(p, p.Registry, &x.req, &x.waiter)
		x.policy = &x.read
	} else {
		x.slot = slot{proxy: p, req: &x.req, waiter: &x.waiter}
		x.write.start(&x.req, &x.slot, p.Traffic)
		x.policy = &x.write
	}

	x.trip.Open(upstream.Env{
		DialCtx:        p.DialCtx,
		Registry:       p.Registry,
		Traffic:        p.Traffic,
		Streams:        &p.streams,
		Stopping:       &p.Stopping,
		ResponseShares: &p.responseShares,
	}, &x.req.out, x.policy)
}

// tryBackends runs the retry loop, starting with backend, or by holding the request if that is nil. It
// returns nil if the last attempt produced a response to forward.
func (x *exchange) tryBackends(backend *routing.Backend) *failure {
	registry := x.proxy.Registry
	needsNewConn := false
	for {
		order, waited := x.nextOrder(backend)
		if waited != waitReady {
			return x.newFailure(waited, upstream.Result{})
		}

		order.NeedsNewConn = needsNewConn
		x.backend = order.Backend
		x.record.Attempts++
		result := x.trip.Run(order)
		reportAttempt(registry, &x.req.plan, result)
		x.waiter.recordAttempt(result)
		if result.FailedOnMux {
			x.muxFailures++
		}

		verdict := x.policy.next(result)
		if verdict == retry.Forward {
			return nil
		}

		x.trip.Discard()
		if !result.Declined {
			x.recordFailedAttempt(result)
			// A timeout can mean that a firewall has forgotten the connection, and the idle ones with it.
			needsNewConn = verdict == retry.RetrySame || result.Kind == retry.TimedOut
		}

		switch verdict {
		case retry.Fail:
			return x.newFailure(waitReady, result)
		case retry.Hold, retry.Replay:
			backend = nil
		case retry.RetrySame:
			backend = order.Backend
		default:
			backend = x.policy.pick(registry.View())
		}

		// Don't retry a write after the client has disconnected, or it could overwrite the client's
		// next write. If the write is held, the waiter does this check.
		if backend != nil && !x.req.isRead() && x.waiter.checkClient() == waitClientGone {
			return x.newFailure(waitClientGone, upstream.Result{})
		}
		x.proxy.Traffic.Retries[verdict].Add(1)
	}
}

// nextOrder prepares an attempt on backend. If backend is nil, it first waits for one.
func (x *exchange) nextOrder(backend *routing.Backend) (order upstream.Order, waited waitResult) {
	if backend == nil {
		if backend, waited = x.waiter.hold(x.policy); waited != waitReady {
			return order, waited
		}
	}
	if order, waited = x.policy.begin(backend); waited != waitReady {
		return order, waited
	}

	order.Cluster = cmp.Or(order.Cluster, x.proxy.Registry.View().Cluster)
	order.Mux = chooseMux(&x.req, &order, x.waiter.wasHeld(), x.muxFailures)
	return order, waitReady
}

// maxLoggedAttempts limits the number of failed attempts listed in an access log entry.
const maxLoggedAttempts = 8

// recordFailedAttempt adds the attempt and the reason it failed to the access log entry.
func (x *exchange) recordFailedAttempt(result upstream.Result) {
	if len(x.record.Tries) == maxLoggedAttempts {
		return
	}

	var cause string
	if result.Kind == retry.Responded {
		cause = strings.TrimSpace(fmt.Sprintf("it returned %d %s", result.Status, x.trip.Problem().Code))
	} else {
		cause = x.newFailure(waitReady, result).attemptProblem().Message
	}
	x.record.Tries = append(x.record.Tries, traffic.FailedAttempt{
		Backend: result.Backend.Name(),
		Took:    time.Since(result.Start),
		Cause:   cause,
	})
}

// forward relays the backend's response to the client. It reports whether the response is being
// streamed, in which case the server's callback calls finish when it completes.
func (x *exchange) forward() (streamed bool) {
	if x.trip.Forward(&x.record, x.policy.summary().inDoubt) {
		return false
	}

	x.policy.release() // a slow client must not tie up a slot
	x.record.Streamed = true
	done := func(sent int64, err error) {
		x.record.Bytes = sent
		if err != nil {
			cause, byClient := describeStreamError(err, x.req.settings)
			x.record.Note = "broken: " + cause
			if !byClient && err != upstream.ErrStopping {
				problem := &protocol.Problem{Status: x.record.Status, Code: "response_incomplete", Message: cause}
				x.proxy.Traffic.LogError(x.backend.Name(), problem, err)
			}
		}
		x.finish()
	}

	if x.trip.IsWatch() {
		x.trip.RelayWatch(x.watchResumer(), done)
	} else {
		x.trip.Relay(done)
	}
	return true
}

// newFailure collects what is known about a request that has failed; see failure for the arguments.
func (x *exchange) newFailure(waited waitResult, last upstream.Result) *failure {
	return &failure{
		req:           &x.req,
		waited:        waited,
		last:          last,
		summary:       x.policy.summary(),
		obstacle:      x.waiter.obstacle,
		view:          x.proxy.Registry.View(),
		drainTimedOut: x.proxy.drainTimedOut(),
		now:           time.Now(),
	}
}

// fail responds with the balancer's own error to a request that has no response to forward.
func (x *exchange) fail(f *failure) {
	problem, outcome := f.problem()
	if !f.clientGone() && !f.badUpload() {
		x.proxy.Traffic.LogError(x.backend.Name(), problem, f.obstacle.err)
	}
	if f.inDoubt && !f.badUpload() {
		x.proxy.Traffic.UnknownOutcomes.Add(1)
		problem.Message += "; the write may have been applied, so check before retrying it"
	}

	x.respondError(problem, outcome)
	if f.clientGone() {
		x.record.Status = traffic.StatusClientGone
	}
}

// respondError responds to the client with problem. The outcome is included only for writes.
func (x *exchange) respondError(problem *protocol.Problem, outcome protocol.Outcome) {
	client := x.req.out.Client
	client.Reject(problem)
	x.record.Status = problem.Status
	x.record.Note = problem.Code
	x.record.Bytes = int64(len(client.Response.Body()))

	header := &client.Response.Header
	header.AddBytesV(httpmsg.IDHeader, x.headers.ID)
	if problem.Status == fasthttp.StatusServiceUnavailable {
		header.Add(fasthttp.HeaderRetryAfter, "1") // elections take less than a second
	}
	if !x.req.isRead() {
		header.Add(protocol.HeaderOutcome, string(outcome))
	}
}

// finish releases the request's resources and records it in the metrics and access log. x must not
// be used afterwards.
func (x *exchange) finish() {
	if x.policy != nil {
		x.policy.release()
	}
	x.trip.Close()

	x.record.Class = x.req.class
	x.record.Start = x.req.arrived
	x.record.IsLongPoll = x.req.pollWait > 0
	x.record.Held = x.waiter.held
	x.record.Backend = x.backend.Name()
	client := x.req.out.Client
	x.proxy.Traffic.Finish(&x.record, client.Conn(), &client.Head, x.headers.ID)

	*x = exchange{headers: x.headers, trip: x.trip}
	exchangePool.Put(x)
}
