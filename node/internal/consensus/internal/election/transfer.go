package election

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Once a leadership transfer starts, raft rejects writes until the target takes over or the
// election timeout expires. To keep that window short, we check the target beforehand, monitor it
// during the transfer, and abort early if it fails.
//
// If the target has not won after 1.25H, or has exited, the leader calls an election itself. If
// raft is too busy for that, raft times out the transfer after 2E. If the target has not even been
// asked yet because its last entries are still unconfirmed, the leader waits another 1.25H, until
// raft gives up. On slow disks, an election would block writes for much longer, and the leader
// cannot tell slow disks from a target that has just gone silent.

const (
	// transferRetryDelay is the delay between attempts to find a target or to start a transfer.
	transferRetryDelay = 5 * time.Millisecond

	// abortWaitFactor is the number of election timeouts that abortTransfer waits for a leader. One
	// is not enough on a busy machine.
	abortWaitFactor = 4
)

// ErrCannotLead is returned when a voter is currently unable to take over as leader.
var ErrCannotLead = errors.New("cannot take over as leader")

// Transfer hands leadership to the given voter and blocks until another node is the leader. If to
// is empty, it tries each voter in turn. Errors wrap ErrCannotLead or membership.ErrNoMajority.
//
// The caller must check that this node is the leader. Concurrent calls are safe, since raft runs
// one transfer at a time. Cancelling ctx does not abort the transfer, so raft may keep rejecting
// writes until it times out.
func (e *Elections) Transfer(ctx context.Context, to raft.ServerID) error {
	if to != "" {
		return e.transferTo(ctx, to, func() {})
	}
	return e.transferToAny(ctx, func() {})
}

// transferToAny tries each voter in turn until another node becomes the leader. It may call prepare
// more than once.
func (e *Elections) transferToAny(ctx context.Context, prepare func()) error {
	err := fmt.Errorf("cannot transfer leadership: %w", membership.ErrNoMajority)
	tried := make(map[raft.ServerID]bool)
	for {
		target := e.chooseTarget(ctx, tried)
		if target == "" { // under load, slow voters may not have acknowledged anything recently
			prepare()
			target = e.chooseTarget(ctx, tried)
		}

		// Any other leader will do, even one whose transfer seemed to have failed.
		if _, hasOtherLeader := e.replica.OtherLeader(); hasOtherLeader {
			return nil
		}
		if target == "" {
			return err
		}

		tried[target] = true
		if err = e.transferTo(ctx, target, prepare); err != nil {
			e.cfg.Logger.Warn("transfer target did not take over as leader", zap.Error(err))
		}
	}
}

// chooseTarget returns the untried voter with the longest log, considering only those that recently
// acknowledged an append. It returns "" if there is none, or if too few voters are responding to
// elect it.
func (e *Elections) chooseTarget(ctx context.Context, tried map[raft.ServerID]bool) raft.ServerID {
	untried := func(id raft.ServerID) bool {
		return id != e.self && !tried[id] && !e.cfg.Transport.IsUnreachable(id)
	}

	for {
		voters := e.replica.Voters()
		since := clock.Now().Add(-e.timeouts.Heartbeat)
		responsive := e.cfg.PeerProgress.TransferTargets(voters, e.self, e.raft.CurrentTerm(), since)
		responsive = slices.DeleteFunc(responsive, e.cfg.Transport.IsUnreachable)
		hasMajority := len(responsive)+1 >= membership.Majority(len(voters))
		if i := slices.IndexFunc(responsive, untried); i >= 0 && hasMajority {
			return responsive[i]
		}

		// If we were only just elected, wait for the first acknowledgements, which take a few
		// milliseconds.
		isNewLeader := time.Since(e.ElectedAt()) <= e.timeouts.Heartbeat && e.raft.State() == raft.Leader
		if !isNewLeader || !slices.ContainsFunc(voters, untried) || !clock.Sleep(ctx, transferRetryDelay) {
			return ""
		}
	}
}

// transferTo transfers leadership to target. It calls prepare after checking the target's
// connections and before checking its log. Errors wrap ErrCannotLead.
func (e *Elections) transferTo(ctx context.Context, target raft.ServerID, prepare func()) error {
	cannotLead := func(err error) error {
		return fmt.Errorf("%s %w: %w", e.replica.NameOf(target), ErrCannotLead, err)
	}

	live, err := e.checkTarget(ctx, target)
	if err != nil {
		return cannotLead(err)
	}
	defer live.conn.Close()

	prepare()
	if err := e.awaitLog(ctx, target); err != nil {
		return cannotLead(err)
	}

	if err := e.runTransfer(ctx, target, e.notifyOnClose(live)); err != nil {
		return cannotLead(err)
	}
	return nil
}

// runTransfer starts the transfer in raft and waits for the target to become the leader.
// targetExited is closed when the liveness connection to the target breaks.
//
// If that happens or raft returns an error, we reset the deadline to a short grace period instead
// of returning, because the target may already have called its election. We also keep waiting if
// raft reports success, which only means that this node has stepped down.
func (e *Elections) runTransfer(ctx context.Context, target raft.ServerID, targetExited chan struct{}) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // stop requestTransfer from starting a transfer after we return

	start := time.Now()
	raftResult := make(chan error, 1)
	// Nothing waits for this goroutine, because raft may never respond if it shuts down.
	go func() { raftResult <- e.requestTransfer(ctx, target) }()

	changed := make(chan struct{}, 1)
	unsubscribe := e.replica.Changed.Subscribe(changed)
	defer unsubscribe()

	timeout := e.timeouts.Heartbeat * 5 / 4 // Transport.TimeoutNow alone can take a full heartbeat timeout
	deadline := time.NewTimer(timeout)
	defer deadline.Stop()
	failure := errors.New("it did not win an election in time")
	needsAbort := true // cleared if raft abandons the transfer itself and resumes accepting writes

	for {
		leader, hasOtherLeader := e.replica.OtherLeader()
		if leader == target {
			return nil
		}
		if hasOtherLeader {
			return fmt.Errorf("%s was elected", e.replica.NameOf(leader))
		}

		select {
		case <-changed:
		case err := <-raftResult:
			if err != nil {
				failure = err
				needsAbort = false
				deadline.Reset(time.Since(start) / 4) // wait longer on slower networks
			}
		case <-targetExited:
			failure = errors.New("its process exited")
			targetExited = nil
			e.forgetCandidate(string(target))  // if we are shutting down, we won't find out by polling
			deadline.Reset(transferRetryDelay) // give raft a chance to notice the exit
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-deadline.C:
			transferring := e.cfg.Transport.IsTransferring(e.raft.CurrentTerm())
			// If slow writes are delaying the TimeoutNow, waiting for raft's timeout is quicker
			// than holding an election.
			blockedOnWrites := needsAbort && targetExited != nil && !transferring && e.raft.State() == raft.Leader
			if blockedOnWrites && time.Since(start) < 2*timeout {
				deadline.Reset(timeout)
				continue
			}

			// A TimeoutNow that failed may still be delivered. The only way to invalidate it is to
			// start a new term.
			if needsAbort || transferring {
				e.abortTransfer(ctx, failure)
			}
			if leader, _ := e.replica.OtherLeader(); leader == target { // it won, but slow disks delayed the result
				return nil
			}
			return failure
		}
	}
}

// requestTransfer tells raft to transfer leadership. It returns nil once this node has stepped
// down.
//
// If another transfer is in progress, it retries, rechecking the target's log each time. Otherwise,
// if replication to the target were stalled, raft would queue this transfer behind the other and
// might never complete it.
func (e *Elections) requestTransfer(ctx context.Context, target raft.ServerID) error {
	for {
		err := e.raft.LeadershipTransferToServer(target, raft.ServerAddress(target)).Error()
		busy := errors.Is(err, raft.ErrLeadershipTransferInProgress) || errors.Is(err, raft.ErrEnqueueTimeout)
		if !busy || !clock.Sleep(ctx, transferRetryDelay) {
			return err
		}

		if e.raft.State() != raft.Leader { // the other transfer went ahead
			return raft.ErrNotLeader
		}
		if err := e.awaitLog(ctx, target); err != nil {
			return err
		}
	}
}

// abortTransfer cancels a transfer whose target has failed, then waits for a leader to emerge. raft
// has no way to cancel a transfer, so if we are still the leader we call an election, which we may
// well win. We do so without polling, and even during shutdown.
//
// If we have already stepped down, the voters agree on an election as usual. They may need our vote
// even if we are shutting down.
func (e *Elections) abortTransfer(ctx context.Context, cause error) {
	isLeader := func() bool { return e.raft.State() == raft.Leader }
	if !e.cfg.Transport.CallElection(raftBusyTimeout, isLeader) {
		e.suspect(e.newSuspicion("", clock.Now(), cause))
	}
	hasLeader := func() bool { return e.replica.Leader() != "" }
	syncs.AwaitTimeout(ctx, abortWaitFactor*e.timeouts.Election, hasLeader, &e.replica.Changed)
}

// checkTarget verifies that target is fit to take over and returns a liveness connection to it. It
// fails if the target is unresponsive, is still catching up or can't connect to a majority.
func (e *Elections) checkTarget(ctx context.Context, target raft.ServerID) (*livenessConn, error) {
	lastHeard := clock.Later(e.cfg.PeerProgress.LastAck(target, e.raft.CurrentTerm()), e.ElectedAt())
	silence := clock.Now().Sub(lastHeard)
	timeout := e.timeouts.Heartbeat
	if silence > timeout {
		timeout = livenessTimeout
	}

	dialCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	live, err := e.dialLiveness(dialCtx, string(target), "")
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("it has not responded for %v", max(timeout, silence).Round(time.Millisecond))
	}
	if err != nil {
		return nil, err
	}

	rpcCtx, cancel := context.WithTimeout(ctx, e.timeouts.Heartbeat)
	defer cancel()
	if _, err := ConnectedRPC.Call(rpcCtx, e.cfg.Port, string(target), struct{}{}); err != nil {
		live.conn.Close()
		if rpcCtx.Err() != nil {
			return nil, fmt.Errorf("it has not responded for %v", e.timeouts.Heartbeat)
		}
		return nil, err
	}
	return live, nil
}

// awaitLog waits up to a heartbeat timeout for target to acknowledge everything currently in the
// log. If we started the transfer sooner, raft would reject writes while it sent the missing
// entries.
func (e *Elections) awaitLog(ctx context.Context, target raft.ServerID) error {
	ctx, cancel := context.WithTimeout(ctx, e.timeouts.Heartbeat)
	defer cancel()

	term := e.raft.CurrentTerm()
	lastIndex := e.raft.LastIndex()
	var index uint64
	var sent time.Time
	ready := func() bool {
		index, sent = e.cfg.PeerProgress.Matched(target, term)
		return index >= lastIndex && clock.Now().Sub(sent) < e.timeouts.Heartbeat
	}

	switch {
	case syncs.Await(ctx, ready, &e.cfg.PeerProgress.Acknowledged):
		return nil
	case index < lastIndex:
		return fmt.Errorf("its log is missing %d of %d entries", lastIndex-index, lastIndex)
	}
	return fmt.Errorf("it has not acknowledged an append for %v", clock.Now().Sub(sent).Round(time.Millisecond))
}

// ConnectedRPC checks that a voter can connect to a majority, as it must to win an election. It
// fails if the voter can't, lacks tokens, is still catching up or has no disk space for writes.
var ConnectedRPC = peer.RPC[struct{}, struct{}]{Name: "connected", ResponseField: "connected"}

// HandleConnected responds to ConnectedRPC. It dials new connections rather than relying on pooled
// ones, because a leader needs more connections than the pool holds.
func (e *Elections) HandleConnected(membership.Self, struct{}) (none struct{}, err error) {
	if reason := e.cfg.Standing.Reason(standing.ServeClients); reason != "" {
		return none, errors.New(reason)
	}
	if err := e.checkCaughtUp(); err != nil {
		return none, err
	}
	if e.cfg.LowOnSpace() {
		return none, errors.New("its disk is nearly full")
	}

	others, needed := e.replica.OtherVoters()
	results := make(chan error, len(others))
	for _, id := range others {
		go func() { results <- e.checkReachable(id, e.timeouts.Heartbeat/2) }()
	}

	for range others {
		if err := <-results; err == nil {
			needed--
		}
		if needed <= 0 {
			return none, nil
		}
	}
	return none, errors.New("it cannot connect to a majority of the voters")
}
