package httpapi

import (
	"context"
	"errors"
	"net/http"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/http/mux"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

// serveMux makes the connection of a balancer a mux, which carries reads of keys and writes.
func (a *API) serveMux(x *httpserver.Exchange, _ *request) Response {
	h := &x.Response.Header
	h.Set("Upgrade", protocol.Mux)
	if x.Conn() == nil || !http1.EqualFold(x.Head.Upgrade, protocol.Mux) {
		return a.Refuse(protocol.NewProblem(http.StatusUpgradeRequired, "upgrade_required",
			"this is the multiplexing endpoint for balancers; it requires GET with Upgrade: "+protocol.Mux))
	}
	h.SetStatusCode(http.StatusSwitchingProtocols)
	h.Set("Connection", "Upgrade")
	h.Set(protocol.HeaderNode, a.id)
	x.Tunnel(func(c *httpserver.Tunnel) {
		m := mux.NewServer(c, a.limits.WriteTimeout, func(requests *mux.Batch) bool {
			return c.CheckClient() == nil && a.serveBatch(requests) // the balancer may have given up
		})
		stop := context.AfterFunc(a.serving, m.Close)
		defer stop()
		m.Run()
	}, nil)
	return Response{Status: http.StatusSwitchingProtocols} // the head above is sent instead
}

// batch serves requests that arrived together on a mux. Its reads share the leader's confirmation
// (see API.awaitState), and its writes go into the log together.
type batch struct {
	api      *API
	requests *mux.Batch
	frames   *httpserver.Frames
	writes   *engine.Batch
	waiting  []batchedWrite // for each of writes
	message  []byte         // memory for a response
}

// batchedWrite is what the response to a write needs of its request.
type batchedWrite struct {
	stream   uint32
	sequence uint64
	txn      *kv.Txn
}

// anyWrite is the request for the responses to batched writes. respond needs only its class.
var anyWrite = &request{route: &route{class: classWrite}}

// serveBatch responds to all requests of a batch, and reports whether it could.
func (a *API) serveBatch(requests *mux.Batch) bool {
	return a.server.ServeFrames(func(frames *httpserver.Frames) {
		b, isReused := a.batches.Get().(*batch)
		if !isReused {
			b = &batch{api: a, writes: a.node.NewBatch()}
		}
		b.requests = requests
		b.frames = frames
		for stream, message := range requests.Requests() {
			if frames.Read(message) {
				b.serve(stream)
			} else {
				b.send(stream)
			}
		}
		b.executeWrites()
		a.batches.Put(b)
	})
}

// serve responds to the request that b.frames has read, or adds it to the writes.
func (b *batch) serve(stream uint32) {
	a := b.api
	x := b.frames.Exchange()
	r := &stateOf(x).request
	err := a.parseAndAuthorize(r, &x.Head)
	var resp Response
	switch {
	case err != nil:
		resp = a.Refuse(err)
	case r.route.class == classWrite && len(x.Body) > maxMuxedTxn && string(r.key) == "txn":
		resp = sendAlone
	case !r.route.isKeyed && string(r.key) == "batch": // its results may not fit in a frame
		resp = sendAlone
	case r.route.class == classWrite:
		w, err := r.parseWrite(x.Body)
		if err != nil {
			resp = a.Refuse(err)
			break
		}
		err = b.add(stream, w)
		if err == nil {
			return // executeWrites responds
		}
		if errors.Is(err, consensus.ErrHeld) {
			resp = sendAlone
			break
		}
		resp = a.Fail(err, true)
	case r.route.isKeyed && !r.isHead() && r.fields[fieldMinIndex] == nil:
		resp = a.serveGet(x, r)
	default: // the request could delay the others
		resp = sendAlone
	}
	a.respond(x, r, &resp)
	b.send(stream)
}

// maxMuxedTxn is the longest transaction whose response certainly fits in a frame.
const maxMuxedTxn = protocol.MaxMessage / 16

// sendAlone is the response to a request in a frame that needs a connection of its own.
var sendAlone = Response{Status: protocol.StatusSendAlone}

// add adds a write to those that are executed together.
func (b *batch) add(stream uint32, w engine.Write) error {
	err := b.writes.Add(w)
	if errors.Is(err, consensus.ErrBatchFull) {
		b.executeWrites()
		err = b.writes.Add(w)
	}
	if err == nil {
		b.waiting = append(b.waiting, batchedWrite{stream, w.DedupID.Sequence, w.Txn})
	}
	return err
}

// executeWrites executes the writes that were added, and responds to them.
func (b *batch) executeWrites() {
	outcomes := b.writes.Do(context.Background())
	for i, outcome := range outcomes {
		write := b.waiting[i]
		resp := b.api.writeResponse(write.sequence, write.txn, &outcome.Result, outcome.Err)
		b.api.respond(b.frames.Exchange(), anyWrite, &resp)
		b.send(write.stream)
	}
	b.waiting = b.waiting[:0]
}

// send passes the current response to the mux.
func (b *batch) send(stream uint32) {
	b.message = b.frames.TakeResponse(b.message)
	if len(b.message) > protocol.MaxMessage { // an error that quotes a long request
		b.frames.Exchange().Response.SetStatusCode(protocol.StatusSendAlone)
		b.message = b.frames.TakeResponse(b.message)
	}
	b.requests.Respond(stream, b.message)
}
