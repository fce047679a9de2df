package transport

import (
	"context"
	"sync"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// AppendEntriesPipeline implements raft.Transport.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, addr raft.ServerAddress) (raft.AppendPipeline, error) {
	if err := t.cfg.Gate.Check(); err != nil {
		return nil, err
	}
	inner, err := t.NetworkTransport.AppendEntriesPipeline(id, addr)
	if err != nil {
		return nil, err
	}
	p := &pipeline{inner: earlyPipeline(inner), t: t, id: id, done: make(chan raft.AppendFuture)}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.wg.Go(p.watch)
	return p, nil
}

// pipeline records the responses that pass through it, and closes after the first failure. raft
// stops reading responses at a failure, but may continue to send. The second request after that
// would block, and the follower would get heartbeats but no entries until the leader changes
// (hashicorp/raft issue 612).
type pipeline struct {
	inner  raft.AppendPipeline
	t      *Transport
	id     raft.ServerID
	done   chan raft.AppendFuture
	ctx    context.Context // cancelled by Close
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// watch passes the responses on to raft, up to the first failure.
func (p *pipeline) watch() {
	defer p.inner.Close()
	for {
		select {
		case f := <-p.inner.Consumer():
			failed := f.Error() != nil || !f.Response().Success
			if f.Error() != nil {
				p.t.losses.note(p.id, f.Request().Term, f.Start(), f.Error(), p.t.cfg.GiveWayFor)
			} else if p.record(f) != nil {
				return
			}
			select {
			case p.done <- f:
			case <-p.ctx.Done():
				return
			}
			if failed {
				return
			}
		case <-p.ctx.Done():
			return
		}
	}
}

// record records the response to an append, and waits until this node's own disk has the entries.
func (p *pipeline) record(f raft.AppendFuture) error {
	if err := p.t.checkResponse(p.id, f.Request().Term, f.Response().Term, nil); err != nil {
		return err
	}
	p.t.cfg.PeerProgress.noteResponse(p.id, f.Request(), f.Response(), f.Start(), p.t.announcedIn(f.Request()))
	p.t.delays.noteResult(p.id, f.Request(), f.Start(), nil)
	return p.t.awaitDurable(p.id, f.Request(), f.Response(), f.Start(), p.ctx.Done())
}

// AppendEntries implements raft.AppendPipeline. It sends entries that do not fit in one request in
// further requests immediately. raft would send them with its next request, which comes late if there
// are no more writes. AppendEntries returns the future of the last request, and raft gets all
// futures from Consumer.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.t.cfg.Gate.Check(); err != nil {
		return nil, err
	}
	entries, err := p.t.entriesFor(p.id, args)
	if err != nil {
		return nil, err
	}
	if err := p.t.checkLeadership(args.Term); err != nil {
		return nil, err
	}
	args.Entries = entries
	p.t.warnOfLargeAppend(p.id, args)
	p.t.announce(p.id, args)
	rest := *args // raft must find all entries in args afterwards
	for {
		fitting := boundBytes(rest.Entries, p.t.cfg.MaxBytes)
		if len(fitting) == len(rest.Entries) {
			return p.send(&rest, resp)
		}
		part := rest
		part.Entries = fitting
		if f, err := p.send(&part, new(raft.AppendEntriesResponse)); err != nil {
			return f, err
		}
		last := fitting[len(fitting)-1]
		rest.PrevLogEntry = last.Index
		rest.PrevLogTerm = last.Term
		rest.Entries = rest.Entries[len(fitting):]
	}
}

// send sends one request.
func (p *pipeline) send(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	sent := clock.Now()
	f, err := p.inner.AppendEntries(req, resp)
	if err != nil {
		p.t.losses.note(p.id, req.Term, sent, err, p.t.cfg.GiveWayFor)
	}
	return f, err
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.done }

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	err := p.inner.Close()
	p.cancel()
	p.wg.Wait()
	return err
}
