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
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// A Proposal is a write that a follower forwards to the leader.
type Proposal struct {
	Command []byte // see kv.DecodeWrite
	Token   LockToken
}

// A Reply is the leader's response to a Proposal. The zero value means that the sender must learn
// the outcome from its log.
type Reply struct {
	Index uint64 // log index at which the write was committed, in the attempt's term

	// The remaining fields describe a write that will never appear in the log.
	IsLost  bool   // the receiver is not the leader for that term
	IsTaken bool   // another transaction has locked a range that this one checks
	Check   int    // index of that check
	Refusal string // message for any other error
	Cause   int    // index of that error in rejectionCauses, or -1
}

// rejectionCauses lists the errors that callers need to distinguish. They are sent by index, so add
// new ones at the end.
var rejectionCauses = []error{
	outcome.ErrOverloaded, outcome.ErrKeyShareExceeded, storage.ErrNoSpace, context.Canceled, context.DeadlineExceeded,
}

// A rejectionError reports that the leader did not execute a write.
type rejectionError struct {
	message string
	cause   int
}

func (e rejectionError) Error() string { return e.message }

func (e rejectionError) Is(target error) bool {
	return target == outcome.ErrNotApplied || (e.cause >= 0 && e.cause == slices.Index(rejectionCauses, target))
}

// deliver sends the outcome on rejected if r says that the write will never appear in the log.
func (r Reply) deliver(rejected chan<- fsm.Outcome) {
	switch {
	case r.IsLost:
		rejected <- fsm.Outcome{Err: fsm.ErrLost}
	case r.IsTaken:
		rejected <- fsm.Outcome{Result: kv.Conflict(r.Check)}
	case r.Refusal != "":
		rejected <- fsm.Outcome{Err: rejectionError{r.Refusal, r.Cause}}
	}
}

// propose appends a local or forwarded write to the log.
func (f *Forwarder) propose(ctx context.Context, c *kv.Command, token LockToken) Reply {
	f.locks.holds.await(ctx, c, token)
	if token != 0 {
		defer f.locks.release(token)
	} else if i := f.locks.firstLockedCheck(c.Txn); i >= 0 {
		return Reply{IsTaken: true, Check: i}
	}

	res, err := f.cfg.Propose(ctx, c)
	switch {
	case err == nil && res.Status != kv.StatusLate:
		return Reply{Index: res.Index}
	case errors.Is(err, outcome.ErrOutcomeUnknown):
		return Reply{}
	case err == nil, errors.Is(err, outcome.ErrNotLeader), errors.Is(err, outcome.ErrNoLeader),
		errors.Is(err, outcome.ErrClosed), errors.Is(err, outcome.ErrOutOfService):
		return Reply{IsLost: true}
	}

	cause := slices.IndexFunc(rejectionCauses, func(c error) bool { return errors.Is(err, c) })
	return Reply{Refusal: err.Error(), Cause: cause}
}

// A linkServer is the leader's end of a link. Its exported methods are called by net/rpc.
type linkServer struct {
	f    *Forwarder
	conn *cancelConn
	done chan struct{} // closed when all calls have returned
}

// A cancelConn is a net.Conn that cancels ctx as soon as a read fails.
type cancelConn struct {
	net.Conn
	ctx    context.Context
	cancel context.CancelFunc
}

func (c *cancelConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		c.cancel()
	}
	return n, err
}

// Serve serves a member's link until it is closed. It first closes the member's previous link and
// waits for all of that link's proposals to commit or fail.
func (f *Forwarder) Serve(conn net.Conn, member string) {
	s := &linkServer{f: f, conn: &cancelConn{Conn: conn}, done: make(chan struct{})}
	s.conn.ctx, s.conn.cancel = context.WithCancel(f.cfg.Ctx)
	defer s.conn.cancel()
	defer close(s.done)

	f.mu.Lock()
	previous := f.linkServers[member]
	f.linkServers[member] = s
	f.mu.Unlock()
	if previous != nil {
		previous.conn.Close()
		<-previous.done
	}

	server := rpc.NewServer()
	if err := server.RegisterName("Leader", s); err != nil {
		panic(err) // can't happen, since linkServer has valid RPC methods
	}
	server.ServeConn(s.conn) // waits for in-flight calls before returning
}

// Settle returns the commit index, provided that this node has been the leader since the start of
// term. Any proposal sent on an earlier link has either failed or been committed at or before that
// index.
func (s *linkServer) Settle(term uint64, index *uint64) error {
	r := s.f.cfg.Replica
	elected := func() bool { return r.Raft.State() == raft.Leader && r.Raft.CurrentTerm() == term }

	// If we were just elected, wait for our first entry to commit. Returning an error would cost
	// the follower another handshake.
	decided := func() bool { return !elected() || r.FSM.Term.Load() >= term }
	syncs.Await(s.conn.ctx, decided, &r.Changed, &r.FSM.Advanced)

	*index = r.Raft.CommitIndex()
	leaderTerm, ok := r.LeaderTerm()
	if !ok || leaderTerm != term || s.f.cfg.Standing.Check(standing.Write) != nil {
		return outcome.ErrNotLeader
	}
	return nil
}

// Propose blocks until the write commits or fails, even if the link is closed in the meantime.
func (s *linkServer) Propose(p *Proposal, r *Reply) error {
	c, err := kv.DecodeWrite(p.Command)
	if err != nil {
		*r = Reply{Refusal: outcome.NotApplied(err).Error(), Cause: -1}
		return nil
	}
	*r = s.f.propose(s.f.cfg.Ctx, &c, p.Token)
	return nil
}

// A LockRequest asks the leader to lock a set of keys.
type LockRequest struct {
	Keys    []string
	Hold    []kv.Range // ranges in which to block writes while the lock is held
	Timeout time.Duration
}

// AcquireLock blocks until the lock is granted or the request times out.
func (s *linkServer) AcquireLock(req *LockRequest, resp *LockResponse) error {
	ctx, cancel := context.WithTimeout(s.conn.ctx, req.Timeout)
	defer cancel()
	*resp = s.f.grantLock(ctx, req)
	return nil
}

// ReleaseLock releases a lock without proposing anything.
func (s *linkServer) ReleaseLock(token LockToken, _ *bool) error {
	s.f.locks.release(token)
	return nil
}
