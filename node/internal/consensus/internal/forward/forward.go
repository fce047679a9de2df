// Package forward lets any node submit a write and ensures that it is executed once, even if the leader
// changes. docs/internals/consensus.md explains why this is safe.
package forward

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/raftstate"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// Bounds for the exponential backoff between attempts. A leader change cuts the wait short.
const (
	minBackoff = time.Millisecond
	maxBackoff = 16 * time.Millisecond
)

// Config holds a Forwarder's dependencies. The callbacks are supplied by consensus.Group.
type Config struct {
	Replica   *raftstate.Replica
	Port      *peer.Port
	Transport *transport.Transport
	Standing  *standing.Standing
	Tasks     *syncs.WaitGroup
	Ctx       context.Context // cancelled when the node stops

	// Propose appends a command to the log if this node is the leader. The outcome can only be
	// unknown if ctx is done or the node has lost leadership.
	Propose func(ctx context.Context, c *kv.Command) (kv.Result, error)

	// FaultBlindResend injects a bug for testing: attempts are retried even if they may have been
	// executed.
	FaultBlindResend bool
}

// A Forwarder sends this node's writes to the leader. On the leader, it also receives writes from
// the other nodes.
type Forwarder struct {
	cfg      Config
	locks    conflictQueues
	inFlight atomic.Int64 // number of active Commit calls
	idle     syncs.Signal // notified when inFlight drops to zero

	interrupted atomic.Pointer[chan struct{}] // closed and replaced by Interrupt

	mu          sync.Mutex
	link        *link                  // connection to the latest term's leader; nil until first needed
	linkServers map[string]*linkServer // each follower's latest connection, keyed by member id
}

// New returns a Forwarder. Its goroutines exit when cfg.Ctx is done.
func New(cfg Config) *Forwarder {
	f := &Forwarder{
		cfg:         cfg,
		locks:       conflictQueues{queues: make(map[string][]*keyLock), byToken: make(map[LockToken]*keyLock)},
		linkServers: make(map[string]*linkServer),
	}
	f.interrupted.Store(new(make(chan struct{})))
	return f
}

// Interrupt fails the writes that are waiting for their outcome, which becomes unknown. Call it when the
// node has gone out of service, because its log may never receive their entries.
func (f *Forwarder) Interrupt() { close(*f.interrupted.Swap(new(make(chan struct{})))) }

// Commit executes a write once and returns the result after this node has applied it. If there is
// no leader, it waits for one until ctx is done. token comes from AcquireLock and is zero if no
// lock is held. Every error wraps outcome.ErrNotApplied or outcome.ErrOutcomeUnknown.
func (f *Forwarder) Commit(ctx context.Context, c *kv.Command, token LockToken) (kv.Result, error) {
	f.inFlight.Add(1)
	defer func() {
		if f.inFlight.Add(-1) == 0 {
			f.idle.Notify()
		}
	}()

	hasDedupID := c.ID.Sequence != 0 || len(c.ID.Key) > 0
	inDoubt := false
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		leader := f.cfg.Replica.Leader()
		res, err := f.attempt(ctx, c, token)
		switch {
		case errors.Is(err, fsm.ErrSkipped) && hasDedupID:
			// Retrying is safe because the state machine detects duplicates. Use a non-zero token
			// to bypass the conflict queues, since a lock conflict would tell us nothing about the
			// earlier attempt.
			inDoubt = true
			token = max(token, 1)
		case errors.Is(err, fsm.ErrSkipped):
			return res, outcome.Unknown(err)
		case !errors.Is(err, fsm.ErrLost):
			return res, unknownIfInDoubt(err, inDoubt)
		}

		hasNewLeader := func() bool { return f.cfg.Replica.Leader() != leader }
		syncs.AwaitTimeout(ctx, backoff, hasNewLeader, &f.cfg.Replica.Changed)
		if ctx.Err() != nil {
			err = outcome.NoLeader(context.Cause(ctx))
			return res, unknownIfInDoubt(outcome.NotApplied(err), inDoubt)
		}
		if err := CheckRetry(ctx); err != nil {
			return res, unknownIfInDoubt(outcome.NotApplied(err), inDoubt)
		}
	}
}

// retryCheckKey is the context key used by WithRetryCheck.
type retryCheckKey struct{}

// WithRetryCheck returns a context that makes Commit call check each time it has waited for a
// leader. If check returns an error, Commit gives up.
func WithRetryCheck(ctx context.Context, check func() error) context.Context {
	return context.WithValue(ctx, retryCheckKey{}, check)
}

// CheckRetry calls the function that WithRetryCheck added to ctx, if any.
func CheckRetry(ctx context.Context) error {
	if check, ok := ctx.Value(retryCheckKey{}).(func() error); ok {
		return check()
	}
	return nil
}

// unknownIfInDoubt turns an error into an unknown outcome if an earlier attempt may have been
// executed.
func unknownIfInDoubt(err error, inDoubt bool) error {
	if err != nil && inDoubt {
		return outcome.Unknown(fsm.ErrSkipped)
	}
	return err
}

// attempt sends a write to the current leader and waits for the outcome.
func (f *Forwarder) attempt(ctx context.Context, c *kv.Command, token LockToken) (kv.Result, error) {
	interrupted := *f.interrupted.Load() // before the check, so that one of the two catches a removal
	if err := f.cfg.Standing.Check(standing.Write); err != nil {
		return kv.Result{}, outcome.NotApplied(err)
	}

	r := f.cfg.Replica
	c.Attempt = kv.Attempt{Tag: max(1, rand.Uint64()), Term: r.Raft.CurrentTerm()}
	leader := r.Leader()
	if leader == "" {
		return kv.Result{}, fsm.ErrLost
	}

	logged := r.FSM.Expect(c.Attempt)
	defer r.FSM.Forget(c.Attempt)

	rejected := make(chan fsm.Outcome, 1)
	if leader == r.Self {
		f.propose(ctx, c, token).deliver(rejected)
	} else {
		sendCtx, cancel := context.WithCancel(ctx)
		defer cancel()
		term := c.Attempt.Term
		p := &Proposal{Command: kv.AppendCommand(nil, c), Token: token}
		f.cfg.Tasks.Go(func() { f.send(sendCtx, leader, term, p).deliver(rejected) })
	}

	var o fsm.Outcome
	select {
	case o = <-logged:
	case o = <-rejected:
	case <-ctx.Done():
		o.Err = outcome.Unknown(context.Cause(ctx))
	case <-interrupted:
		o.Err = outcome.Unknown(outcome.ErrOutOfService)
	case <-f.cfg.Ctx.Done():
		o.Err = outcome.Unknown(outcome.ErrClosed)
	}

	// select picks at random if several cases are ready, but the log is authoritative.
	switch {
	case len(logged) > 0:
		o = <-logged
	case len(rejected) > 0 && errors.Is(o.Err, outcome.ErrOutcomeUnknown):
		o = <-rejected
	}
	return o.Result, o.Err
}

// send forwards a proposal to a remote leader. If the connection breaks, it reconnects to find out
// whether the proposal can still reach the log.
func (f *Forwarder) send(ctx context.Context, leader raft.ServerID, term uint64, p *Proposal) (r Reply) {
	l, err := f.connect(ctx, leader, term)
	if err != nil {
		return Reply{IsLost: true}
	}

	r, err = l.propose(ctx, p)
	if err == nil {
		f.cfg.Transport.HintCommitIndex(leader, term, r.Index) // don't make raft wait for the next append
		return r
	}
	if f.cfg.FaultBlindResend {
		return Reply{IsLost: true}
	}

	// Keep reconnecting. If a new leader settles the attempt first, our caller cancels ctx.
	for clock.Sleep(ctx, maxBackoff) {
		next, err := f.connect(ctx, leader, term)
		if err == nil {
			f.cfg.Transport.HintCommitIndex(leader, term, next.settled)
			// If the proposal was logged at or before this index, attempt will use that result and
			// ignore our reply.
			err = f.cfg.Replica.FSM.Await(ctx, next.settled)
			return Reply{IsLost: err == nil}
		}
	}
	return Reply{}
}

// Drain blocks until all Commit calls have returned or the timeout expires.
func (f *Forwarder) Drain(timeout time.Duration) {
	syncs.AwaitTimeout(f.cfg.Ctx, timeout, func() bool { return f.inFlight.Load() == 0 }, &f.idle)
}
