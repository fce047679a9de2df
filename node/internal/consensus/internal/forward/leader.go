package forward

import (
	"context"
	"errors"
	"net"
	"net/rpc"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// Proposal is a write that a follower sends to the leader.
type Proposal struct {
	Command []byte // see kv.DecodeWrite
	Token   LockToken
}

// Reply is what the leader knows about a proposal. The zero value means that the log will tell.
type Reply struct {
	Index uint64 // at which the write was committed, in the term of its attempt

	// In the following cases, the write will never be in the log.
	IsLost  bool   // the receiver does not lead in that term
	IsTaken bool   // another transaction has the lock for the range of a check
	Check   int    // the position of that check
	Refusal string // the message of any other error
	Cause   int    // the position of that error in causes, or -1
}

// causes are the reasons for a refusal that callers tell apart. New ones belong at the end.
var causes = []error{
	outcome.ErrOverloaded, outcome.ErrKeyShare, storage.ErrNoRoom, context.Canceled, context.DeadlineExceeded,
}

// refusal is the error of a leader that has not executed a write.
type refusal struct {
	message string
	cause   int
}

func (r refusal) Error() string { return r.message }

func (r refusal) Is(target error) bool {
	return target == outcome.ErrNotApplied || (r.cause >= 0 && r.cause == slices.Index(causes, target))
}

// deliver sends the outcome of a write that will never be in the log.
func (r Reply) deliver(refused chan<- fsm.Outcome) {
	switch {
	case r.IsLost:
		refused <- fsm.Outcome{Err: fsm.ErrLost}
	case r.IsTaken:
		refused <- fsm.Outcome{Result: kv.Conflict(r.Check)}
	case r.Refusal != "":
		refused <- fsm.Outcome{Err: refusal{r.Refusal, r.Cause}}
	}
}

// propose puts a write of this node or of a follower into the log.
func (f *Forwarder) propose(ctx context.Context, c *kv.Command, token LockToken) Reply {
	f.locks.holds.await(ctx, c, token)
	if token != 0 {
		defer f.locks.release(token)
	} else if i := f.locks.firstTaken(c.Txn); i >= 0 {
		return Reply{IsTaken: true, Check: i}
	}
	res, err := f.cfg.Propose(ctx, c)
	switch {
	case err == nil && res.Status != kv.StatusLate:
		return Reply{Index: res.Index}
	case errors.Is(err, outcome.ErrUnknown):
		return Reply{}
	case err == nil, errors.Is(err, outcome.ErrNotLeader), errors.Is(err, outcome.ErrNoLeader),
		errors.Is(err, outcome.ErrClosed), errors.Is(err, outcome.ErrOutOfService):
		return Reply{IsLost: true}
	}
	cause := slices.IndexFunc(causes, func(c error) bool { return errors.Is(err, c) })
	return Reply{Refusal: err.Error(), Cause: cause}
}

// linkServer is the leader's end of a link. Package rpc calls its exported methods.
type linkServer struct {
	f     *Forwarder
	conn  *endingConn
	ended chan struct{} // closed when all calls have returned
}

// endingConn cancels ctx as soon as the connection cannot be read.
type endingConn struct {
	net.Conn
	ctx context.Context
	end context.CancelFunc
}

func (c *endingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		c.end()
	}
	return n, err
}

// Serve serves a member's link until it closes. First, it closes the member's previous link, and waits
// until each proposal on that one is committed or has failed.
func (f *Forwarder) Serve(conn net.Conn, member string) {
	s := &linkServer{f: f, conn: &endingConn{Conn: conn}, ended: make(chan struct{})}
	s.conn.ctx, s.conn.end = context.WithCancel(f.cfg.Ctx)
	defer s.conn.end()
	defer close(s.ended)
	f.mu.Lock()
	previous := f.linkServers[member]
	f.linkServers[member] = s
	f.mu.Unlock()
	if previous != nil {
		previous.conn.Close()
		<-previous.ended
	}
	server := rpc.NewServer()
	if err := server.RegisterName("Leader", s); err != nil {
		panic(err) // served has suitable methods
	}
	server.ServeConn(s.conn) // returns after all calls
}

// Settle returns the commit index, if this node has led continuously since term began. All
// proposals on earlier links then have a certain outcome, at or before that index.
func (s *linkServer) Settle(term uint64, index *uint64) error {
	r := s.f.cfg.Replica
	isElected := func() bool { return r.Raft.State() == raft.Leader && r.Raft.CurrentTerm() == term }
	// A new leader is about to commit its first entry. An error would cost the follower a handshake.
	isDecided := func() bool { return !isElected() || r.FSM.Term.Load() >= term }
	syncs.Await(s.conn.ctx, isDecided, &r.Changed, &r.FSM.Advanced)
	*index = r.Raft.CommitIndex()
	led, isLeading := r.Leading()
	if !isLeading || led != term || s.f.cfg.CheckWritable() != nil {
		return outcome.ErrNotLeader
	}
	return nil
}

// Propose returns when a write is committed or has failed, even if the link has closed.
func (s *linkServer) Propose(p *Proposal, r *Reply) error {
	c, err := kv.DecodeWrite(p.Command)
	if err != nil {
		*r = Reply{Refusal: outcome.NotApplied(err).Error(), Cause: -1}
		return nil
	}
	*r = s.f.propose(s.f.cfg.Ctx, &c, p.Token)
	return nil
}

// LockRequest asks for the lock on some keys.
type LockRequest struct {
	Keys    []string
	Hold    []kv.Range // writes into these ranges should wait while the lock lasts
	Timeout time.Duration
}

// AcquireLock returns when the lock is granted, or the wait times out.
func (s *linkServer) AcquireLock(q *LockRequest, resp *LockResponse) error {
	ctx, cancel := context.WithTimeout(s.conn.ctx, q.Timeout)
	defer cancel()
	*resp = s.f.grantLock(ctx, q)
	return nil
}

// ReleaseLock releases a lock without a proposal.
func (s *linkServer) ReleaseLock(token LockToken, _ *bool) error {
	s.f.locks.release(token)
	return nil
}
