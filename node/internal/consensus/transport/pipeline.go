package transport

import (
	"sync"

	"github.com/hashicorp/raft"
)

// AppendEntriesPipeline implements raft.Transport.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, addr raft.ServerAddress) (raft.AppendPipeline, error) {
	if err := t.Disk.Check(); err != nil {
		return nil, err
	}
	inner, err := t.NetworkTransport.AppendEntriesPipeline(id, addr)
	if err != nil {
		return nil, err
	}
	p := &pipeline{AppendPipeline: earlyPipeline(inner), t: t, id: id, done: make(chan raft.AppendFuture), closed: make(chan struct{})}
	p.wg.Go(p.watch)
	return p, nil
}

// pipeline records the answers that pass through it, and closes after the first failure. raft stops reading answers at a
// failure, but may continue to send. The second request after that would block, and the follower would get heartbeats but no
// entries until the leader changes (hashicorp/raft issue 612).
type pipeline struct {
	raft.AppendPipeline
	t      *Transport
	id     raft.ServerID
	done   chan raft.AppendFuture
	closed chan struct{}
	once   sync.Once
	wg     sync.WaitGroup
}

func (p *pipeline) watch() {
	defer p.AppendPipeline.Close()
	for {
		select {
		case f := <-p.AppendPipeline.Consumer():
			failed := f.Error() != nil || !f.Response().Success
			if f.Error() == nil && p.record(f) != nil {
				return
			}
			select {
			case p.done <- f:
			case <-p.closed:
				return
			}
			if failed {
				return
			}
		case <-p.closed:
			return
		}
	}
}

// record records the answer to an append, and waits until this node's own disk has the entries.
func (p *pipeline) record(f raft.AppendFuture) error {
	if err := p.t.checkAnswer(p.id, f.Request().Term, f.Response().Term, nil); err != nil {
		return err
	}
	p.t.Contact.noteAppended(p.id, f.Request(), f.Response(), f.Start())
	return p.t.Log.AwaitDurable(f.Request(), f.Response(), p.closed)
}

// AppendEntries implements raft.AppendPipeline. It sends entries that do not fit in one request in further requests at once.
// raft would send them with its next request, which comes late if there are no more writes. AppendEntries returns the future
// of the last request, and raft gets all futures from Consumer.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.t.Disk.Check(); err != nil {
		return nil, err
	}
	entries, err := p.t.withhold(p.id, p.t.fillRequest(args))
	if err != nil {
		return nil, err
	}
	args.Entries = entries
	fits := boundBytes(args.Entries, p.t.MaxBytes)
	for len(fits) < len(args.Entries) {
		first, rest := *args, *args
		first.Entries, rest.Entries = fits, args.Entries[len(fits):]
		last := fits[len(fits)-1]
		rest.PrevLogEntry, rest.PrevLogTerm = last.Index, last.Term
		if f, err := p.AppendPipeline.AppendEntries(&first, new(raft.AppendEntriesResponse)); err != nil {
			return f, err
		}
		args, fits = &rest, boundBytes(rest.Entries, p.t.MaxBytes)
	}
	return p.AppendPipeline.AppendEntries(args, resp)
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.done }

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	err := p.AppendPipeline.Close()
	p.once.Do(func() { close(p.closed) })
	p.wg.Wait()
	return err
}
