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
	earlyBy    = 30 * time.Millisecond // from the answer of an append until it is sent
	earlyQueue = 4096
)

// earlyPipeline returns a pipeline that answers each append before it sends it, if
// DENGINE_FAULT_EARLY_ACK is 1. The leader then acknowledges writes that only its own log has.
// Tests must notice that such writes are lost with the leader.
func earlyPipeline(p raft.AppendPipeline) raft.AppendPipeline {
	if os.Getenv("DENGINE_FAULT_EARLY_ACK") != "1" {
		return p
	}
	ctx, end := context.WithCancel(context.Background())
	e := &early{AppendPipeline: p, appends: make(chan *earlyAppend, earlyQueue), answers: make(chan raft.AppendFuture, earlyQueue), ctx: ctx, end: end}
	e.wg.Go(e.send)
	e.wg.Go(e.receive)
	return e
}

// early is a pipeline that answers appends before it sends them. If a real answer is a failure, the
// pipeline closes. raft then continues without a pipeline, and gets the real answers.
type early struct {
	raft.AppendPipeline
	appends chan *earlyAppend
	answers chan raft.AppendFuture
	ctx     context.Context // cancelled when the pipeline closes
	end     context.CancelFunc
	wg      sync.WaitGroup
}

// earlyAppend is the future of an append that was answered early.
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
func (e *early) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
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

// send sends each append earlyBy after its answer.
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

// receive reads the real answers.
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
