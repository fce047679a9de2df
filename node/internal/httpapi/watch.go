package httpapi

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

const (
	// minWatchLifetime is how long a watch lasts at least. It ends at a random time before twice that, which
	// spreads the watchers over the nodes again after a rolling restart.
	minWatchLifetime = 5 * time.Minute

	// memoryRetryDelay is how long a watch waits if there is no memory for its next page.
	memoryRetryDelay = 50 * time.Millisecond

	// writeBytes limits each write, because the server copies it until the client has read it.
	writeBytes = 32 << 10

	// maxElapsed keeps protocol.HeaderElapsed from overflowing a time.Duration.
	maxElapsed = 100 * 365 * 24 * time.Hour
)

var errLifetimeOver = errors.New("the watch has reached the end of its lifetime")

// A watch sends the changes under a prefix as server-sent events. It reads each round only when it can send
// it, so a slow client skips states instead of queueing them.
type watch struct {
	api    *API
	conn   *httpserver.Conn
	client netip.Addr
	token  *access.Token
	state  engine.Reader
	feed   *feed

	at         progress
	start      time.Time // when the request reached the node, or the balancer before it
	confirmed  time.Time // when the node asked the leader, for the last heartbeat or else for the first round
	isDetached bool      // see httpserver.ErrDetach
}

// wantsWatch reports whether a list request asks for a stream.
func (r *request) wantsWatch() bool {
	return prefers(r.fields[fieldAccept], protocol.EventStreamType) && !r.isHead()
}

// serveWatch is like serveChanges, but goes on sending pages. API.Serve starts the body.
func (a *API) serveWatch(x *httpserver.Exchange, r *request, scan engine.Range, opts engine.ReadOptions) Response {
	arrived := time.Now()
	elapsed, err := r.checkWatch(&x.Head, opts)
	switch {
	case err != nil:
		return a.Reject(err)
	case x.IsMuxed():
		return declinedResponse
	}

	position := string(r.query.value(argSince))
	position = cmp.Or(string(x.Head.Get(protocol.HeaderLastEventID)), position)
	parse := func() kv.Position {
		since, _ := kv.ParsePosition(position, a.node.Group.Cluster(), string(scan.Prefix)) // if invalid, start over
		return since
	}

	client := x.Client()
	if !a.admitWatcher(client) {
		return a.Reject(errTooManyWatchers)
	}
	opts.Level, opts.MinIndex = engine.Linearizable, max(opts.MinIndex, parse().Index())
	state, err := a.node.Reader(context.Background(), opts)
	if err != nil {
		a.longPolls.Release(client, 1)
		return a.Fail(err, false)
	}

	getConnState(x).watch = &watch{
		api: a, conn: x.Conn(), client: client, token: r.token, state: state,
		feed:      a.feeds.join(scan),
		at:        progress{since: parse()}, // a node that was starting may only now know its cluster ID
		start:     arrived.Add(-elapsed),
		confirmed: arrived,
	}
	return Response{Status: http.StatusOK, Index: a.node.AppliedIndex(), mediaType: protocol.EventStreamType, variesByAccept: true}
}

// checkWatch validates a request for a watch, and returns for how long a balancer has had it.
func (r *request) checkWatch(head *http1.Head, opts engine.ReadOptions) (elapsed time.Duration, err error) {
	const conflict = "cannot be used in a watch, which Accept: " + protocol.EventStreamType + " asks for"
	for _, name := range []string{argStart, argEnd, argCursor, argReverse, argCount} {
		if r.query.value(name) != nil {
			return 0, badInput(name, conflict)
		}
	}

	switch {
	case r.fields[fieldIfMatch] != nil:
		return 0, badInput("If-Match", conflict)
	case opts.Level == engine.Eventual:
		return 0, badInput(argConsistency, "eventual "+conflict)
	case head.HasBody():
		return 0, badInput("a body", conflict)
	}

	// Clients add a wait for the sake of nodes that answer as to a long poll.
	if r.query.value(protocol.ArgWait) != nil {
		if _, err := r.remainingWait(opts); err != nil {
			return 0, err
		}
	}

	text := head.Get(protocol.HeaderElapsed)
	if text == nil {
		return 0, nil
	}
	ms, err := parseNumber(protocol.HeaderElapsed, text, 0)
	return time.Duration(min(ms, uint64(maxElapsed.Milliseconds()))) * time.Millisecond, err
}

// startBody makes the watch the body of x's response.
func (w *watch) startBody(x *httpserver.Exchange) {
	x.Response.Header.Add("X-Accel-Buffering", "no") // for nginx
	x.Send(http1.Chunked, w.writeTo, func() {
		w.api.feeds.leave(w.feed)
		w.api.longPolls.Release(w.client, 1)
	})
}

// writeTo is the write function for httpserver.Exchange.Send. It cuts the response off if the node may be
// missing changes, so that the client goes elsewhere. The client learns of any other reason when it reconnects.
func (w *watch) writeTo(out io.Writer) error {
	if !w.isDetached {
		w.isDetached = true
		return httpserver.ErrDetach
	}

	lifetime := w.api.feeds.minLifetime
	ctx, end := context.WithTimeoutCause(w.api.node.Group.InTouch(), lifetime+rand.N(lifetime), errLifetimeOver)
	defer end()
	defer w.conn.OnDisconnect(end)()

	tokens := w.api.security.Tokens
	mayRead := func(token *access.Token) bool { return token.Allows(access.Read, w.feed.scan.Prefix) }
	defer tokens.Guard(w.token, mayRead, w.conn.Reset)() // also stops a write to a slow client
	if tokens.Stale(w.token) {                           // it changed before the guard was in place
		return nil
	}

	err := w.follow(ctx, out)
	for _, ordinary := range []error{errLifetimeOver, context.Canceled, consensus.ErrClosed, consensus.ErrOutOfService} {
		if errors.Is(err, ordinary) {
			return nil
		}
	}
	return err
}

// follow sends rounds and heartbeats until ctx is done, a confirmation fails or the node goes out of service.
func (w *watch) follow(ctx context.Context, out io.Writer) error {
	group := w.api.node.Group
	isFirst := true
	var nextRound time.Time

	for ctx.Err() == nil && w.api.node.CheckInService() == nil {
		// The state that is read next includes everything that this beat has confirmed.
		beat := w.api.feeds.beat.Load()
		if beat.err != nil && beat.asked.After(w.confirmed) {
			return beat.err
		}
		now, index := w.state.Summarize(w.feed.scan)

		if !w.at.isConsistent || w.at.seen != now.Summary {
			nextRound = time.Now().Add(w.feed.minInterval())
			if err := w.sendRound(ctx, out, now.Summary, index); err != nil {
				return err
			}
			if !w.at.isConsistent {
				continue
			}
		} else {
			w.at.since = w.at.since.UnchangedUntil(index)
		}

		if isFirst || beat.asked.After(w.confirmed) {
			w.confirmed = clock.Later(w.confirmed, beat.asked)
			if _, err := out.Write(w.heartbeat(isFirst)); err != nil {
				return err
			}
			isFirst = false
		}

		// It doesn't matter if the node forgets what is removed elsewhere while the watch waits.
		now.Summary = w.at.seen
		index, _ = group.State().AwaitChange(ctx, []kv.Check{now}, beat.next)
		w.at.since = w.at.since.UnchangedUntil(index)
		time.Sleep(time.Until(nextRound))
	}
	return context.Cause(ctx)
}

// sendRound sends as many pages as there is memory for, which may be none. They come from a state that has
// the given summary or has reached index.
func (w *watch) sendRound(ctx context.Context, out io.Writer, now kv.Summary, index uint64) error {
	r := w.feed.nextRound(w, now, index)
	if r == nil {
		w.at.isConsistent = false
		clock.Sleep(ctx, memoryRetryDelay)
		return nil
	}
	defer r.release()

	for _, event := range r.events {
		if ctx.Err() != nil {
			w.at.isConsistent = false
			return nil
		}
		for part := range slices.Chunk(event, writeBytes) {
			if _, err := out.Write(part); err != nil {
				return err
			}
		}
	}
	w.at = r.to
	return nil
}

// heartbeat returns an event that says how recent the client's copy is.
func (w *watch) heartbeat(isFirst bool) []byte {
	b := append(make([]byte, 0, 128), protocol.EventID...)
	b = append(b, w.feed.positionText(w.at.since)...)
	b = append(b, protocol.HeartbeatName...)
	if isFirst {
		b = append(b, "retry: 500\n"...) // browsers wait for seconds by default
	}

	b = append(b, protocol.HeartbeatData...)
	b = strconv.AppendInt(b, w.confirmed.Sub(w.start).Milliseconds(), 10)
	return append(b, "}\n\n"...)
}
