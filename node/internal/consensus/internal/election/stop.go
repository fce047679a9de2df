package election

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// A leader that is shutting down keeps accepting writes until it has checked a successor's
// connections. It then rejects new writes, waits for the outcome of those already in its log, and
// transfers leadership. It exits once the new leader has committed an entry, or once all the other
// voters have exited or are also stopping. Each of these waits has a timeout. A stopping node does
// not accept leadership, so nodes that are shut down together do not wait for each other.

const (
	// stopTimeout limits the leadership transfer at shutdown. It leaves time to try a second target
	// if the first one hangs.
	stopTimeout = 5 * time.Second

	// stoppingPollInterval is the delay before each StoppingRPC. Most transfers finish before the
	// first one is sent.
	stoppingPollInterval = 50 * time.Millisecond
)

// TransferBeforeStop hands leadership to another voter before this node shuts down. It is a no-op
// if this node is not the leader. Excluding drainWrites, it takes at most stopTimeout or five
// election timeouts, whichever is longer. Once a call has tried the voters in vain, later calls only
// drain the writes.
//
// If the node will stop right afterwards, drainWrites must reject new writes and block until raft has
// committed or rejected the pending ones, since it would never learn their outcome. Checking a target's
// connections takes about ten round trips, so drainWrites is not called until that check is done or the
// search for a target fails.
func (e *Elections) TransferBeforeStop(drainWrites func(timeout time.Duration)) {
	const failed = "failed to transfer leadership; the remaining voters must elect a leader"
	if e.raft.State() != raft.Leader {
		return
	}

	start := time.Now()
	log := e.cfg.Logger.With(zap.Uint64("term", e.raft.CurrentTerm()))
	if err := e.cfg.Standing.Check(standing.Replicate); err != nil {
		log.Warn(failed, zap.Error(err))
		return
	}

	commitTimeout := min(e.timeouts.Heartbeat, stopTimeout)
	prepare := sync.OnceFunc(func() { drainWrites(commitTimeout) })
	defer prepare()
	if len(e.replica.Voters()) == 1 || e.stopTransferFailed.Load() {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), commitTimeout+max(stopTimeout, 5*e.timeouts.Election))
	defer cancel()

	// A voter that is shutting down can be picked as the target, but will reject the TimeoutNow.
	// Cancel the transfer if all the other voters are shutting down or have exited.
	e.cfg.Tasks.Go(func() {
		for clock.Sleep(ctx, stoppingPollInterval) && e.isAnotherVoterRunning(ctx) {
		}
		cancel()
	})

	switch err := e.transferToAny(ctx, prepare); {
	case err == nil:
		// Stay up until the new leader's first commit. It may need our acknowledgement if another
		// voter is still writing its vote to disk.
		term := e.raft.CurrentTerm()
		state := e.replica.FSM
		syncs.AwaitTimeout(ctx, commitTimeout, func() bool { return state.Term.Load() >= term }, &state.Advanced)
		successor := e.replica.NameOf(e.replica.Leader())
		log.Info("leadership transferred", zap.String("to", successor), zap.Duration("took", time.Since(start)))
	case errors.Is(ctx.Err(), context.Canceled):
		log.Info("skipping leadership transfer: the other voters have exited or are also stopping")
	default:
		e.stopTransferFailed.Store(errors.Is(err, ErrCannotLead))
		log.Warn(failed, zap.Error(err))
	}
}

// StoppingRPC asks another voter whether it is also shutting down.
var StoppingRPC = peer.RPC[struct{}, bool]{Name: "stops", ResponseField: "stops"}

// HandleStopping responds to StoppingRPC.
func (e *Elections) HandleStopping(membership.Self, struct{}) (bool, error) {
	return e.cfg.Standing.Has(standing.Draining), nil
}

// isAnotherVoterRunning reports whether any other voter is up and not shutting down. A voter that
// we can't connect to within a heartbeat timeout is considered down, since it couldn't get our
// vote.
func (e *Elections) isAnotherVoterRunning(ctx context.Context) (running bool) {
	ctx, cancel := context.WithTimeout(ctx, e.timeouts.Heartbeat)
	defer cancel()

	others, _ := e.replica.OtherVoters()
	StoppingRPC.CallAll(ctx, e.cfg.Port, others, struct{}{}, func(_ string, stopping bool, err error) {
		var opErr *net.OpError
		gone := errors.As(err, &opErr) && opErr.Op == "dial"
		if !stopping && !gone {
			running = true
		}
	})
	return running
}
