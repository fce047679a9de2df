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
	earlyBy    = 30 * time.Millisecond // delay between acknowledging an append and sending it
	earlyQueue = 4096
)

// injectEarlyAcks wraps p so that appends are acknowledged before they are sent, if
// DENGINE_FAULT_EARLY_ACK is 1. The leader then acknowledges writes that exist only in its own log.
// This verifies that the tests detect the data loss when the leader fails.
func earlyPipeline(p raft.AppendPipeline) raft.AppendPipeline {
	if os.Getenv("DENGINE_FAULT_EARLY_ACK") != "1" {
		return p
	}

	ctx, end := context.WithCancel(context.Background())
	e := &early{
		AppendPipeline: p,
		appends:        make(chan *earlyAppend, earlyQueue),
		answers:        make(chan raft.AppendFuture, earlyQueue),
		ctx:            ctx,
		end:            end,
	}
	e.wg.Go(e.send)
	e.wg.Go(e.receive)
	return e
}

// An earlyAckPipeline acknowledges appends before sending them. It closes if an append turns out to
// have failed, at which point raft stops pipelining and sees the real responses.
type early struct {
	raft.AppendPipeline
	appends chan *earlyAppend
	answers chan raft.AppendFuture
	ctx     context.Context // cancelled when the pipeline closes
	end     context.CancelFunc
	wg      sync.WaitGroup
}

// An earlyAckFuture is a raft.AppendFuture that has already succeeded.
type earlyAppend struct {
	args  *raft.AppendEntriesRequest
	resp  *raft.AppendEntriesResponse
	start time.Time
}

func (a *earlyAppend) Error() error                          { return nil }
func (a *earlyAppend) Start() time.Time                      { return a.start }
func (a *earlyAppend) Request() *raft.AppendEntriesRequest   { return a.args }
func (a *earlyAppend) Response() *raft.AppendEntriesResponse { return a.resp }

// AppendEntries implements raft.AppendPipeline.
func (e *early) AppendEntries(
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	*resp = raft.AppendEntriesResponse{
		RPCHeader: args.RPCHeader, Term: args.Term, LastLog: args.PrevLogEntry + uint64(len(args.Entries)), Success: true,
	}

	a := &earlyAppend{args, resp, time.Now()}
	select {
	case e.appends <- a:
		e.answers <- a
		return a, nil
	case <-e.ctx.Done():
		return nil, raft.ErrPipelineShutdown
	}
}

// Consumer implements raft.AppendPipeline.
func (e *early) Consumer() <-chan raft.AppendFuture { return e.answers }

// send forwards each append to the real pipeline after earlyAckDelay.
func (e *early) send() {
	defer e.end()
	for {
		select {
		case a := <-e.appends:
			time.Sleep(time.Until(a.start.Add(earlyBy)))
			if _, err := e.AppendPipeline.AppendEntries(a.args, new(raft.AppendEntriesResponse)); err != nil {
				return
			}
		case <-e.ctx.Done():
			return
		}
	}
}

// receive consumes the real responses until one fails.
func (e *early) receive() {
	defer e.end()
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
func (e *early) Close() error {
	e.end()
	err := e.AppendPipeline.Close()
	e.wg.Wait()
	return err
}
