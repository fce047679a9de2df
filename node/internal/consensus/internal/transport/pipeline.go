package transport

import (
	"context"
	"sync"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/hashicorp/raft"
)

// AppendEntriesPipeline implements raft.Transport.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, addr raft.ServerAddress) (raft.AppendPipeline, error) {
	if err := t.cfg.Standing.Check(standing.Replicate); err != nil {
		return nil, err
	}
	inner, err := t.Network.AppendEntriesPipeline(id, addr)
	if err != nil {
		return nil, err
	}

	p := &pipeline{inner: injectEarlyAcks(inner), t: t, id: id, done: make(chan raft.AppendFuture)}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.wg.Go(p.watch)
	return p, nil
}

// A pipeline wraps a raft.AppendPipeline to record responses and to close it on the first failure.
// After a failure, raft stops reading responses but may keep sending. Its second request would then
// block, leaving the follower with heartbeats but no entries until the leader changes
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

// watch forwards responses to raft, up to and including the first failed append.
func (p *pipeline) watch() {
	defer p.inner.Close()
	for {
		select {
		case f := <-p.inner.Consumer():
			failed := f.Error() != nil || !f.Response().Success
			if f.Error() != nil {
				p.t.losses.record(p.id, f.Request().Term, f.Start(), f.Error(), p.t.cfg.StepAsideTimeout)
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

// record processes the response to an append, then waits until the entries are on the local disk.
func (p *pipeline) record(f raft.AppendFuture) error {
	if err := p.t.checkResponse(p.id, f.Request().Term, f.Response().Term, nil); err != nil {
		return err
	}
	p.t.cfg.PeerProgress.recordResponse(p.id, f.Request(), f.Response(), f.Start(), p.t.announcedTimeout(f.Request()))
	p.t.delays.recordResult(p.id, f.Request(), f.Start(), nil)
	return p.t.awaitDurable(p.id, f.Request(), f.Response(), f.Start(), p.ctx.Done())
}

// AppendEntries implements raft.AppendPipeline. If the entries don't fit in one request, it splits
// them and sends all the requests immediately. Leaving the remainder for raft's next request would
// delay it if there are no more writes. The last request's future is returned, but raft receives
// all of them through Consumer.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.t.cfg.Standing.Check(standing.Replicate); err != nil {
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
	p.t.prepareForLargeAppend(p.id, args)
	p.t.announceTimeout(p.id, args)

	rest := *args // work on a copy, since raft expects args to still hold all the entries
	for {
		batch := limitSize(rest.Entries, p.t.cfg.MaxBytes)
		if len(batch) == len(rest.Entries) {
			return p.send(&rest, resp)
		}

		part := rest
		part.Entries = batch
		if f, err := p.send(&part, new(raft.AppendEntriesResponse)); err != nil {
			return f, err
		}
		last := batch[len(batch)-1]
		rest.PrevLogEntry = last.Index
		rest.PrevLogTerm = last.Term
		rest.Entries = rest.Entries[len(batch):]
	}
}

// send sends a single request, recording it as lost if that fails.
func (p *pipeline) send(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	sent := clock.Now()
	f, err := p.inner.AppendEntries(req, resp)
	if err != nil {
		p.t.losses.record(p.id, req.Term, sent, err, p.t.cfg.StepAsideTimeout)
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
