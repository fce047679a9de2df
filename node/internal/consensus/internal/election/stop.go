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
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

const (
	// stopTimeout limits the transfer of a leader that stops. It is enough for one target that
	// hangs, and for a second one.
	stopTimeout = 5 * time.Second
	// stoppingRPCPause is the pause before each StoppingRPC. Most transfers take less time.
	stoppingRPCPause = 50 * time.Millisecond
)

// TransferBeforeStop makes another voter the leader before this node stops. It does nothing if this
// node does not lead. Apart from endWrites, the transfer takes at most stopTimeout, or five election
// timeouts if that is more.
//
// endWrites must refuse new writes, and return once raft has committed or rejected all its entries,
// because a transfer would leave their outcome unknown. Checking the connections of a target takes
// about ten round trips, so endWrites is called only afterwards, or when no target was found.
func (e *Elections) TransferBeforeStop(endWrites func(limit time.Duration)) {
	const failed = "failed to transfer leadership; the remaining voters must elect a leader"
	if e.raft.State() != raft.Leader {
		return
	}
	start := time.Now()
	log := e.cfg.Log.With(zap.Uint64("term", e.raft.CurrentTerm()))
	if err := e.cfg.CheckFitness(); err != nil {
		log.Warn(failed, zap.Error(err))
		return
	}
	commitTimeout := min(e.timeouts.Heartbeat, stopTimeout)
	prepare := sync.OnceFunc(func() { endWrites(commitTimeout) })
	defer prepare()
	if len(e.replica.Voters()) == 1 {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), commitTimeout+max(stopTimeout, 5*e.timeouts.Election))
	defer cancel()
	// A voter that is stopping can be chosen as the target, but its transport rejects the
	// TimeoutNow. So the transfer is cancelled once all other voters are stopping or have exited.
	e.cfg.Tasks.Go(func() {
		for clock.Sleep(ctx, stoppingRPCPause) && e.isAnotherVoterRunning(ctx) {
		}
		cancel()
	})
	switch err := e.transferToAny(ctx, prepare); {
	case err == nil:
		// Until its first commit, the new leader may need this node's acknowledgement, because the
		// disk of another voter may still be busy with the vote.
		term := e.raft.CurrentTerm()
		state := e.replica.FSM
		syncs.AwaitFor(ctx, commitTimeout, func() bool { return state.Term.Load() >= term }, &state.Advanced)
		successor := e.replica.NameOf(e.replica.Leader())
		log.Info("leadership transferred", zap.String("to", successor), zap.Duration("took", time.Since(start)))
	case errors.Is(ctx.Err(), context.Canceled):
		log.Info("skipping leadership transfer: the other voters have exited or are also stopping")
	default:
		log.Warn(failed, zap.Error(err))
	}
}

// StoppingRPC asks whether another voter is stopping too.
var StoppingRPC = peer.RPC[struct{}, bool]{Name: "stops", ResponseField: "stops"}

// HandleStopping responds to StoppingRPC.
func (e *Elections) HandleStopping(membership.Self, struct{}) (bool, error) {
	return e.cfg.Closing(), nil
}

// isAnotherVoterRunning reports whether another voter runs and is not stopping. A voter that cannot
// be dialled for a heartbeat timeout counts as stopped, because it could not get this node's vote.
func (e *Elections) isAnotherVoterRunning(ctx context.Context) (isRunning bool) {
	ctx, cancel := context.WithTimeout(ctx, e.timeouts.Heartbeat)
	defer cancel()
	others, _ := e.replica.OtherVoters()
	StoppingRPC.CallAll(ctx, e.cfg.Port, others, struct{}{}, func(_ string, isStopping bool, err error) {
		var opErr *net.OpError
		isGone := errors.As(err, &opErr) && opErr.Op == "dial"
		if !isStopping && !isGone {
			isRunning = true
		}
	})
	return isRunning
}
