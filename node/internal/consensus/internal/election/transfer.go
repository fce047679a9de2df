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
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// raft rejects writes from the start of a transfer until the target leads, or until its election
// timeout has passed. Everything in this file keeps that time short: the target is checked before
// the transfer and watched during it, and a transfer whose target fails is aborted early.

const (
	// transferPause is the pause between two searches for a target, and two requests to raft.
	transferPause = 5 * time.Millisecond
	// abortTimeouts is how many election timeouts abortTransfer waits for a leader. A busy
	// machine needs more than one.
	abortTimeouts = 4
)

// ErrCannotLead means that a voter cannot become the leader now.
var ErrCannotLead = errors.New("cannot take over as leader")

// Transfer makes a voter the leader, and returns when another node leads. If to is empty, it tries
// the voters one after the other. Its error wraps ErrCannotLead or membership.ErrNoMajority.
// The caller checks that this node leads. Calls may overlap: raft runs one transfer at a time.
// If ctx is done, the transfer is not aborted, and raft may reject writes until its own timeout.
func (e *Elections) Transfer(ctx context.Context, to raft.ServerID) error {
	if to != "" {
		return e.transferTo(ctx, to, func() {})
	}
	return e.transferToAny(ctx, func() {})
}

// transferToAny calls transferTo for one voter after the other, until another node leads. It may call
// prepare more than once.
func (e *Elections) transferToAny(ctx context.Context, prepare func()) error {
	err := fmt.Errorf("cannot transfer leadership: %w", membership.ErrNoMajority)
	tried := make(map[raft.ServerID]bool)
	for {
		target := e.chooseTarget(ctx, tried)
		if target == "" { // under load, the last acknowledgements of slow voters can be old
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
			e.cfg.Log.Warn("transfer target did not take over as leader", zap.Error(err))
		}
	}
}

// chooseTarget returns the voter with the longest log, of those that were not tried and have
// acknowledged an append recently. It returns "" if there is none, or if too few voters respond to
// elect it.
func (e *Elections) chooseTarget(ctx context.Context, tried map[raft.ServerID]bool) raft.ServerID {
	isUntried := func(id raft.ServerID) bool {
		return id != e.self && !tried[id] && !e.cfg.Transport.IsUnreachable(id)
	}
	for {
		voters := e.replica.Voters()
		since := clock.Now().Add(-e.timeouts.Heartbeat)
		responsive := e.cfg.PeerProgress.TransferTargets(voters, e.self, e.raft.CurrentTerm(), since)
		responsive = slices.DeleteFunc(responsive, e.cfg.Transport.IsUnreachable)
		hasMajority := len(responsive)+1 >= membership.Majority(len(voters))
		if i := slices.IndexFunc(responsive, isUntried); i >= 0 && hasMajority {
			return responsive[i]
		}
		// A new leader waits, because the first acknowledgements take a few milliseconds.
		isNewLeader := time.Since(e.ElectedAt()) <= e.timeouts.Heartbeat && e.raft.State() == raft.Leader
		if !isNewLeader || !slices.ContainsFunc(voters, isUntried) || !clock.Sleep(ctx, transferPause) {
			return ""
		}
	}
}

// transferTo transfers leadership to one voter. It calls prepare between the checks of that voter's
// connections and of its log. Its error wraps ErrCannotLead.
func (e *Elections) transferTo(ctx context.Context, target raft.ServerID, prepare func()) error {
	live, err := e.checkTarget(ctx, target)
	if err == nil {
		defer live.conn.Close()
		prepare()
		err = e.awaitLog(ctx, target)
	}
	if err == nil {
		err = e.runTransfer(ctx, target, e.notifyOnBreak(live))
	}
	if err != nil {
		return fmt.Errorf("%s %w: %w", e.replica.NameOf(target), ErrCannotLead, err)
	}
	return nil
}

// runTransfer asks raft for the transfer, and waits until the target leads. targetEnded is closed
// when the liveness connection to the target breaks. After that, or after an error from raft,
// runTransfer still waits briefly, because the target may already have called its election: both
// events reset the deadline. A nil result from raft only means that this node no longer leads, so
// the wait continues.
func (e *Elections) runTransfer(ctx context.Context, target raft.ServerID, targetEnded chan struct{}) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // requestTransfer must not start a transfer that nobody watches
	start := time.Now()
	raftResult := make(chan error, 1)
	// The goroutine has no owner, because raft may never respond if it shuts down.
	go func() { raftResult <- e.requestTransfer(ctx, target) }()
	changed := make(chan struct{}, 1)
	unsubscribe := e.replica.Changed.Subscribe(changed)
	defer unsubscribe()
	limit := e.timeouts.Heartbeat * 5 / 4 // Transport.TimeoutNow alone may take a heartbeat timeout
	deadline := time.NewTimer(limit)
	defer deadline.Stop()
	failure := errors.New("it did not win an election in time")
	needsAbort := true // until raft gives the transfer up on its own, and accepts writes again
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
				deadline.Reset(time.Since(start) / 4) // the slower the network, the longer
			}
		case <-targetEnded:
			failure = errors.New("its process exited")
			targetEnded = nil
			e.forgetCandidate(string(target)) // a node that is stopping sends no poll that would show this
			deadline.Reset(transferPause)     // raft may notice the exit on its own
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-deadline.C:
			isHandingOver := e.cfg.Transport.IsHandingOver(e.raft.CurrentTerm())
			// If slow writes hold the TimeoutNow back, an election would take longer than raft's timeout.
			awaitsWrites := needsAbort && targetEnded != nil && !isHandingOver && e.raft.State() == raft.Leader
			if awaitsWrites && time.Since(start) < 2*limit {
				deadline.Reset(limit)
				continue
			}
			// A TimeoutNow that has failed may still arrive, and only a later term makes it invalid.
			if needsAbort || isHandingOver {
				e.abortTransfer(ctx, failure)
			}
			if leader, _ := e.replica.OtherLeader(); leader == target { // slow disks have only delayed the news
				return nil
			}
			return failure
		}
	}
}

// requestTransfer makes raft transfer leadership. It returns nil when this node no longer leads.
//
// While another transfer runs, it checks the target's log before each further request. If replication to the
// target is held up, raft would queue this transfer behind the other one, and might never finish it.
func (e *Elections) requestTransfer(ctx context.Context, target raft.ServerID) error {
	for {
		err := e.raft.LeadershipTransferToServer(target, raft.ServerAddress(target)).Error()
		isBusy := errors.Is(err, raft.ErrLeadershipTransferInProgress) || errors.Is(err, raft.ErrEnqueueTimeout)
		if !isBusy || !clock.Sleep(ctx, transferPause) {
			return err
		}
		if e.raft.State() != raft.Leader { // the other transfer has gone ahead
			return raft.ErrNotLeader
		}
		if err := e.awaitLog(ctx, target); err != nil {
			return err
		}
	}
}

// abortTransfer cancels a transfer whose target has failed, and waits for a leader. raft cannot cancel
// a transfer, so if this node still leads, it calls an election, which it can win itself. Otherwise
// the voters agree on an election, which may need this node's vote even if it is stopping.
//
// A leader calls this election without a poll, even if it is stopping.
func (e *Elections) abortTransfer(ctx context.Context, cause error) {
	isLeader := func() bool { return e.raft.State() == raft.Leader }
	if !e.cfg.Transport.CallElection(raftBusyTimeout, isLeader) {
		e.suspect(e.newSuspicion("", clock.Now(), cause))
	}
	hasLeader := func() bool { return e.replica.Leader() != "" }
	syncs.AwaitFor(ctx, abortTimeouts*e.timeouts.Election, hasLeader, &e.replica.Changed)
}

// checkTarget returns a liveness connection to a voter, or an error if the voter does not respond,
// is still catching up or cannot connect to a majority.
func (e *Elections) checkTarget(ctx context.Context, target raft.ServerID) (*livenessConn, error) {
	lastHeard := clock.Later(e.cfg.PeerProgress.LastAck(target, e.raft.CurrentTerm()), e.ElectedAt())
	silence := clock.Now().Sub(lastHeard)
	timeout := e.timeouts.Heartbeat
	if silence > timeout {
		timeout = livenessTimeout
	}
	dialling, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	live, err := e.dialLiveness(dialling, string(target), "")
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("it has not responded for %v", max(timeout, silence).Round(time.Millisecond))
	}
	if err != nil {
		return nil, err
	}
	asking, cancel := context.WithTimeout(ctx, e.timeouts.Heartbeat)
	defer cancel()
	if _, err := ConnectedRPC.Call(asking, e.cfg.Port, string(target), struct{}{}); err != nil {
		live.conn.Close()
		if asking.Err() != nil {
			return nil, fmt.Errorf("it has not responded for %v", e.timeouts.Heartbeat)
		}
		return nil, err
	}
	return live, nil
}

// awaitLog returns an error unless a voter acknowledges the present log within a heartbeat timeout.
// raft would reject writes while it sends missing entries.
func (e *Elections) awaitLog(ctx context.Context, target raft.ServerID) error {
	ctx, cancel := context.WithTimeout(ctx, e.timeouts.Heartbeat)
	defer cancel()
	term := e.raft.CurrentTerm()
	lastIndex := e.raft.LastIndex()
	var index uint64
	var sent time.Time
	isReady := func() bool {
		index, sent = e.cfg.PeerProgress.Matched(target, term)
		return index >= lastIndex && clock.Now().Sub(sent) < e.timeouts.Heartbeat
	}
	switch {
	case syncs.Await(ctx, isReady, &e.cfg.PeerProgress.Acknowledged):
		return nil
	case index < lastIndex:
		return fmt.Errorf("its log is missing %d of %d entries", lastIndex-index, lastIndex)
	}
	return fmt.Errorf("it has not acknowledged an append for %v", clock.Now().Sub(sent).Round(time.Millisecond))
}

// ConnectedRPC asks whether a voter can connect to a majority of the voters, without which it would
// win no election. The response is an error if it cannot, or if it is still catching up.
var ConnectedRPC = peer.RPC[struct{}, struct{}]{Name: "connected", ResponseField: "connected"}

// HandleConnected responds to ConnectedRPC. It opens new connections, because a leader needs more
// than the spare ones that are open already.
func (e *Elections) HandleConnected(membership.Self, struct{}) (none struct{}, err error) {
	if err := e.checkCaughtUp(); err != nil {
		return none, err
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
