//go:build faults

package transport

import (
	"context"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	earlyAckDelay     = 30 * time.Millisecond // delay between acknowledging an append and sending it
	earlyAckQueueSize = 4096
)

// injectEarlyAcks wraps p so that appends are acknowledged before they are sent, if
// DENGINE_FAULT_EARLY_ACK is 1. The leader then acknowledges writes that exist only in its own log.
// This verifies that the tests detect the data loss when the leader fails.
func injectEarlyAcks(p raft.AppendPipeline) raft.AppendPipeline {
	if os.Getenv("DENGINE_FAULT_EARLY_ACK") != "1" {
		return p
	}

	ctx, cancel := context.WithCancel(context.Background())
	e := &earlyAckPipeline{
		AppendPipeline: p,
		appends:        make(chan *earlyAckFuture, earlyAckQueueSize),
		responses:      make(chan raft.AppendFuture, earlyAckQueueSize),
		ctx:            ctx,
		cancel:         cancel,
	}
	e.wg.Go(e.send)
	e.wg.Go(e.receive)
	return e
}

// An earlyAckPipeline acknowledges appends before sending them. It closes if an append turns out to
// have failed, at which point raft stops pipelining and sees the real responses.
type earlyAckPipeline struct {
	raft.AppendPipeline
	appends   chan *earlyAckFuture
	responses chan raft.AppendFuture
	ctx       context.Context // cancelled when the pipeline closes
	cancel    context.CancelFunc
	wg        sync.WaitGroup
}

// An earlyAckFuture is a raft.AppendFuture that has already succeeded.
type earlyAckFuture struct {
	args  *raft.AppendEntriesRequest
	resp  *raft.AppendEntriesResponse
	start time.Time
}

func (f *earlyAckFuture) Error() error                          { return nil }
func (f *earlyAckFuture) Start() time.Time                      { return f.start }
func (f *earlyAckFuture) Request() *raft.AppendEntriesRequest   { return f.args }
func (f *earlyAckFuture) Response() *raft.AppendEntriesResponse { return f.resp }

// AppendEntries implements raft.AppendPipeline.
func (e *earlyAckPipeline) AppendEntries(
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	*resp = raft.AppendEntriesResponse{
		RPCHeader: args.RPCHeader, Term: args.Term, LastLog: args.PrevLogEntry + uint64(len(args.Entries)), Success: true,
	}

	f := &earlyAckFuture{args, resp, time.Now()}
	select {
	case e.appends <- f:
		e.responses <- f
		return f, nil
	case <-e.ctx.Done():
		return nil, raft.ErrPipelineShutdown
	}
}

// Consumer implements raft.AppendPipeline.
func (e *earlyAckPipeline) Consumer() <-chan raft.AppendFuture { return e.responses }

// send forwards each append to the real pipeline after earlyAckDelay.
func (e *earlyAckPipeline) send() {
	defer e.cancel()
	for {
		select {
		case f := <-e.appends:
			time.Sleep(time.Until(f.start.Add(earlyAckDelay)))
			if _, err := e.AppendPipeline.AppendEntries(f.args, new(raft.AppendEntriesResponse)); err != nil {
				return
			}
		case <-e.ctx.Done():
			return
		}
	}
}

// receive consumes the real responses until one fails.
func (e *earlyAckPipeline) receive() {
	defer e.cancel()
	for {
		select {
		case f := <-e.AppendPipeline.Consumer():
			if f.Error() != nil || !f.Response().Success {
				return
			}
		case <-e.ctx.Done():
			return
		}
	}
}

// Close implements raft.AppendPipeline.
func (e *earlyAckPipeline) Close() error {
	e.cancel()
	err := e.AppendPipeline.Close()
	e.wg.Wait()
	return err
}
