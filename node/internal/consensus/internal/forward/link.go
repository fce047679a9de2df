package forward

import (
	"context"
	"errors"
	"io"
	"net/rpc"

	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

var errOldTerm = errors.New("a newer term has started")

// A link is a follower's connection to the leader for one term. Concurrent calls are multiplexed
// over it.
type link struct {
	term  uint64
	ctx   context.Context // cancelled when the link is no longer usable
	close context.CancelCauseFunc

	sendMu syncs.Mutex // held while writing a request, which can take a while on a slow link

	opened  chan struct{} // closed once the fields below are set
	conn    *peer.Outbound
	client  *rpc.Client
	settled uint64 // upper bound on the log index of proposals sent on this term's earlier links
}

// connect returns the link to the given term's leader, opening one if necessary.
func (f *Forwarder) connect(ctx context.Context, leader raft.ServerID, term uint64) (*link, error) {
	f.mu.Lock()
	l := f.link
	outdated := l == nil || l.term < term
	broken := l != nil && l.term == term && l.ctx.Err() != nil
	if outdated || broken {
		l = f.replaceLink(leader, term)
	}
	f.mu.Unlock()

	if l.term != term {
		return nil, errOldTerm
	}
	select {
	case <-l.opened:
		return l, context.Cause(l.ctx)
	case <-l.ctx.Done():
		return nil, context.Cause(l.ctx)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// replaceLink closes the current link and opens a new one in the background. f.mu must be held.
func (f *Forwarder) replaceLink(leader raft.ServerID, term uint64) *link {
	if f.link != nil {
		f.link.close(errOldTerm)
	}

	l := &link{term: term, opened: make(chan struct{})}
	l.ctx, l.close = context.WithCancelCause(f.cfg.Ctx)
	f.cfg.Tasks.Go(func() {
		if err := l.open(f.cfg.Port, leader); err != nil {
			l.close(err)
		}
	})
	f.link = l
	return l
}

// open connects to the leader. Calls don't need timeouts because the port closes stalled links.
func (l *link) open(port *peer.Port, leader raft.ServerID) (err error) {
	l.conn, err = port.Connect(l.ctx, peer.StreamForward, string(leader))
	if err != nil {
		return err
	}
	context.AfterFunc(l.ctx, func() { l.conn.Close() })
	l.client = rpc.NewClient(closeOnReadError{l.conn})

	l.conn.BeginWait()
	defer l.conn.EndWait()
	if err := l.client.Call("Leader.Settle", l.term, &l.settled); err != nil {
		return err
	}

	close(l.opened)
	return nil
}

// closeOnReadError closes a connection as soon as a read fails, which interrupts any blocked write.
// net/rpc doesn't fail its pending calls until that write returns. It waits on a sync.Mutex, which
// would also stop the simulator's clock.
type closeOnReadError struct{ io.ReadWriteCloser }

func (c closeOnReadError) Read(b []byte) (int, error) {
	n, err := c.ReadWriteCloser.Read(b)
	if err != nil {
		c.Close()
	}
	return n, err
}

// propose sends p to the leader. An RPC error closes the link, but the leader may still have
// received p.
func (l *link) propose(ctx context.Context, p *Proposal) (Reply, error) {
	l.conn.BeginWait()
	defer l.conn.EndWait()
	return call[Reply](ctx, l, "Leader.Propose", p)
}

// call makes an RPC to the leader and waits until it completes or ctx is done.
func call[R any](ctx context.Context, l *link, method string, args any) (zero R, err error) {
	result := new(R)
	l.sendMu.Lock()
	sent := l.client.Go(method, args, result, make(chan *rpc.Call, 1))
	l.sendMu.Unlock()

	select {
	case c := <-sent.Done:
		if c.Error != nil {
			l.close(c.Error)
		}
		return *result, c.Error
	case <-ctx.Done():
		return zero, context.Cause(ctx)
	}
}
