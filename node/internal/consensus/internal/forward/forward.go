// Package forward lets any node submit a write and ensures that it is executed once, even if the leader
// changes. DESIGN.md explains why this is safe.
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
	"github.com/dengine/dengine/node/internal/consensus/internal/replica"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// The pause between two attempts begins with minPause, and doubles up to maxPause. A change of the
// leader ends it.
const (
	minPause = time.Millisecond
	maxPause = 16 * time.Millisecond
)

// Config has what a Forwarder needs from its node.
type Config struct {
	Replica   *replica.Replica
	Port      *peer.Port
	Transport *transport.Transport
	Tasks     *syncs.WaitGroup
	Ctx       context.Context // cancelled when the node stops
	// Propose puts a command into the log if this node leads. Unless ctx is done, its outcome is
	// unknown only if the node has stopped leading.
	Propose func(ctx context.Context, c *kv.Command) (kv.Result, error)
	// CheckWritable returns an error if this node takes no more writes.
	CheckWritable func() error
	// FaultBlindResend breaks the Forwarder on purpose: it repeats an attempt that may be executed.
	FaultBlindResend bool
}

// Forwarder sends this node's writes to the leader. While the node leads, it receives those of the
// others.
type Forwarder struct {
	cfg      Config
	locks    lockQueues
	inFlight atomic.Int64 // calls of Commit
	emptied  syncs.Signal // notified when inFlight becomes 0

	mu          sync.Mutex
	link        *link                  // to the leader of the newest term; nil before the first one
	linkServers map[string]*linkServer // the newest connection of each follower, by member id
}

// New returns a Forwarder. Its goroutines exit when cfg.Ctx is done.
func New(cfg Config) *Forwarder {
	return &Forwarder{
		cfg:         cfg,
		locks:       lockQueues{queues: make(map[string][]*keyLock), held: make(map[LockToken]*keyLock)},
		linkServers: make(map[string]*linkServer),
	}
}

// Commit executes a write once and returns its result after this node has applied it. It waits
// for a leader until ctx is done. token is the result of AcquireLock, or 0. An error wraps
// outcome.ErrNotApplied or outcome.ErrUnknown.
func (f *Forwarder) Commit(ctx context.Context, c *kv.Command, token LockToken) (kv.Result, error) {
	f.inFlight.Add(1)
	defer func() {
		if f.inFlight.Add(-1) == 0 {
			f.emptied.Notify()
		}
	}()
	hasDedupID := c.ID.Sequence != 0 || len(c.ID.Key) > 0
	isInDoubt := false
	for pause := minPause; ; pause = min(2*pause, maxPause) {
		leader := f.cfg.Replica.Leader()
		res, err := f.attempt(ctx, c, token)
		switch {
		case errors.Is(err, fsm.ErrSkipped) && hasDedupID: // the state machine recognises a copy
			isInDoubt = true
			token = max(token, 1) // a refusal because of locks would say nothing about that copy
		case errors.Is(err, fsm.ErrSkipped):
			return res, outcome.Unknown(err)
		case !errors.Is(err, fsm.ErrLost):
			return res, keepDoubt(err, isInDoubt)
		}
		hasNewLeader := func() bool { return f.cfg.Replica.Leader() != leader }
		syncs.AwaitFor(ctx, pause, hasNewLeader, &f.cfg.Replica.Changed)
		if ctx.Err() != nil {
			err = outcome.NoLeader(context.Cause(ctx))
			return res, keepDoubt(outcome.NotApplied(err), isInDoubt)
		}
		if check, ok := ctx.Value(retryCheckKey{}).(func() error); ok {
			if err := check(); err != nil {
				return res, keepDoubt(outcome.NotApplied(err), isInDoubt)
			}
		}
	}
}

// retryCheckKey is the key of the context value of WithRetryCheck.
type retryCheckKey struct{}

// WithRetryCheck returns a context with which Commit calls check after each wait for a leader, and
// gives up with its error.
func WithRetryCheck(ctx context.Context, check func() error) context.Context {
	return context.WithValue(ctx, retryCheckKey{}, check)
}

// keepDoubt turns a refusal into an unknown outcome if an earlier attempt may have been executed.
func keepDoubt(err error, isInDoubt bool) error {
	if err != nil && isInDoubt {
		return outcome.Unknown(fsm.ErrSkipped)
	}
	return err
}

// attempt sends a write to the present leader, and waits until its outcome is certain.
func (f *Forwarder) attempt(ctx context.Context, c *kv.Command, token LockToken) (kv.Result, error) {
	if err := f.cfg.CheckWritable(); err != nil {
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
	refused := make(chan fsm.Outcome, 1)
	if leader == r.Self {
		f.propose(ctx, c, token).deliver(refused)
	} else {
		sending, cancel := context.WithCancel(ctx)
		defer cancel()
		term := c.Attempt.Term
		p := &Proposal{Command: kv.AppendCommand(nil, c), Token: token}
		f.cfg.Tasks.Go(func() { f.send(sending, leader, term, p).deliver(refused) })
	}
	var o fsm.Outcome
	select {
	case o = <-logged:
	case o = <-refused:
	case <-ctx.Done():
		o.Err = outcome.Unknown(context.Cause(ctx))
	case <-f.cfg.Ctx.Done():
		o.Err = outcome.Unknown(outcome.ErrClosed)
	}
	switch { // if several cases were ready, the log has the last word
	case len(logged) > 0:
		o = <-logged
	case len(refused) > 0 && errors.Is(o.Err, outcome.ErrUnknown):
		o = <-refused
	}
	return o.Result, o.Err
}

// send sends a proposal to another node. If the connection breaks, it finds out whether the log can
// still receive the proposal.
func (f *Forwarder) send(ctx context.Context, leader raft.ServerID, term uint64, p *Proposal) (r Reply) {
	l, err := f.connect(ctx, leader, term)
	if err != nil {
		return Reply{IsLost: true}
	}
	r, err = l.propose(ctx, p)
	if err == nil {
		f.cfg.Transport.HintCommitIndex(leader, term, r.Index) // raft would learn it only with the next append
		return r
	}
	if f.cfg.FaultBlindResend {
		return Reply{IsLost: true}
	}
	for clock.Sleep(ctx, maxPause) { // the attempt cancels ctx if a new leader decides it first
		next, err := f.connect(ctx, leader, term)
		if err == nil {
			f.cfg.Transport.HintCommitIndex(leader, term, next.settled)
			// If the log has the proposal up to this index, attempt prefers that outcome.
			err = f.cfg.Replica.FSM.Await(ctx, next.settled)
			return Reply{IsLost: err == nil}
		}
	}
	return Reply{}
}

// Drain blocks until no call of Commit is in progress, or limit has passed.
func (f *Forwarder) Drain(limit time.Duration) {
	syncs.AwaitFor(f.cfg.Ctx, limit, func() bool { return f.inFlight.Load() == 0 }, &f.emptied)
}
