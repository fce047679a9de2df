package proxy

import (
	"errors"
	"fmt"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
	"github.com/valyala/fasthttp"
)

const (
	// leaderWatches is the number of requests in flight up to which the leader gets new watches. It learns of
	// each change before the followers do, but sending to many watchers would delay its writes.
	leaderWatches = 256

	// These limits keep a watch from circling among nodes that end it immediately.
	minResumeInterval = 100 * time.Millisecond
	maxEmptyStreams   = 3

	// turnPause is how long a watch that has given way stands back, so that a held request gets its connection.
	turnPause = 2 * maxBackoff
)

var errNotResumed = errors.New("the watch could not be resumed")

// pickForWatch is like routing.View.PickReader, but for a request that will stay on its node for minutes.
func pickForWatch(view *routing.View, turn uint64, tried []*routing.Backend) *routing.Backend {
	leastBusy := view.PickReader(protocol.EndpointNone, turn, tried)
	leader := view.Leader()
	if leastBusy == nil || leader == nil || len(tried) > 0 {
		return leastBusy
	}

	isUsable := !view.ShouldMoveRead(leader) && !leader.Outlier.Hung()

	// Uploads can only go to the leader, and share its connections for long-running requests with the watches.
	if isUsable && leader.InFlight.Load() < min(leaderWatches, leader.Pool.MaxConns()/8) {
		return leader
	}
	return leastBusy
}

// watchResumer returns a function that moves the exchange's watch to another node.
func (x *exchange) watchResumer() upstream.ResumeFunc {
	var lastResumed time.Time
	emptyStreams := 0

	return func(failure error, isEmpty bool) error {
		gaveWay := errors.Is(failure, upstream.ErrTurnOver)
		if gaveWay {
			failure = nil
			time.Sleep(turnPause)
		}
		isOld := time.Since(x.req.arrived) >= x.req.settings.WatchLifetime
		if x.req.pollWait > 0 && (gaveWay || isOld) {
			return upstream.ErrWatchOver
		}

		emptyStreams++
		if !isEmpty {
			emptyStreams = 0
		}
		if emptyStreams == maxEmptyStreams {
			return fmt.Errorf("%w: %d streams in a row ended without an event", errNotResumed, emptyStreams)
		}

		time.Sleep(minResumeInterval - time.Since(lastResumed))
		defer func() { lastResumed = time.Now() }()
		return x.resumeWatch(failure)
	}
}

// resumeWatch repeats the request as a new read, with its own timeouts and retries, until a node responds with
// a stream.
func (x *exchange) resumeWatch(failure error) error {
	p := x.proxy
	x.waiter = waiter{proxy: p, req: &x.req}
	x.read.start(p, p.Registry, &x.req, &x.waiter)
	if failure != nil {
		x.read.tried = append(x.read.tried, x.backend)
		p.Traffic.ReadFailovers.Add(1)
	}

	backend := x.read.pick(p.Registry.View())
	for {
		if failed := x.tryBackends(backend); failed != nil {
			if failed.clientGone() {
				return upstream.ErrClientGone
			}
			problem, _ := failed.problem()
			return fmt.Errorf("%w: %s", errNotResumed, problem.Message)
		}
		if x.trip.IsWatch() {
			return nil
		}

		// A node of an older version answers with a single page.
		status, code := x.trip.Status(), x.trip.Problem().Code
		x.trip.Discard()
		backend = x.read.pickAlternative(p.Registry.View())
		if status != fasthttp.StatusOK {
			return fmt.Errorf("%w: the next node returned %d %s", errNotResumed, status, code)
		}
		if backend == nil {
			return fmt.Errorf("%w: the remaining nodes are too old to stream", errNotResumed)
		}
	}
}
