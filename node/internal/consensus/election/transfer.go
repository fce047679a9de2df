package election

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

const (
	transferTimeout = 5 * time.Second       // for a leader that stops: enough for a target that hangs, and another one
	transferPause   = 5 * time.Millisecond  // between two checks of a target's log, and between two requests to raft
	othersPause     = 50 * time.Millisecond // before a stopping leader asks the other voters whether they stop too: most transfers take less
	electionsWaited = 4                     // election timeouts that resume waits for a leader: a busy machine needs more than one
)

// ErrCannotLead means that a voter cannot become the leader now.
var ErrCannotLead = errors.New("cannot take leadership over")

// TransferLeadership makes another voter the leader before this node stops, and returns when that voter has committed an
// entry. It does nothing if this node does not lead. settle must return once raft has committed or rejected all its entries,
// because a transfer would leave their outcome unknown. The transfer takes at most transferTimeout, or five election
// timeouts if that is more.
func (e *Elections) TransferLeadership(settle func(limit time.Duration)) {
	if e.Raft.State() != raft.Leader {
		return
	}
	start := time.Now()
	log := e.Log.With(zap.Uint64("term", e.Raft.CurrentTerm()))
	if err := e.CheckDisk(); err != nil {
		log.Warn("leadership is not transferred: the other voters must elect a leader", zap.Error(err))
		return
	}
	settle(min(e.Heartbeat, transferTimeout))
	if len(e.Voters()) == 1 {
		return
	}
	others, cancel := e.whileOthersRun(max(transferTimeout, 5*e.Election))
	defer cancel()
	switch err := e.Transfer(others, ""); {
	case err == nil:
		awaitFirstCommit(others, e, min(e.Heartbeat, transferTimeout))
		log.Info("leadership transferred", zap.String("to", e.Replica.NameOf(e.Leader())), zap.Duration("took", time.Since(start)))
	case errors.Is(others.Err(), context.Canceled):
		log.Info("leadership is not transferred: the other voters have ended, or stop too")
	default:
		log.Warn("leadership is not transferred: the other voters must elect a leader", zap.Error(err))
	}
}

// AskStops is the question whether another voter is stopping too.
var AskStops = peer.Question[struct{}, bool]{Asks: "stops", Answers: "stops"}

// HandleStops answers AskStops.
func (e *Elections) HandleStops(membership.Self, struct{}) (bool, error) { return e.Closing(), nil }

// whileOthersRun returns a context that ends after limit, or when no other voter is left that could lead.
func (e *Elections) whileOthersRun(limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	e.Tasks.Go(func() {
		defer cancel()
		for clock.Sleep(ctx, othersPause) && e.anyOtherRuns(ctx) {
		}
	})
	return ctx, cancel
}

// anyOtherRuns reports whether another voter runs and is not stopping. A voter that cannot be reached for a heartbeat
// timeout counts as stopped, because this node could not send it a vote either.
func (e *Elections) anyOtherRuns(ctx context.Context) (runs bool) {
	ctx, cancel := context.WithTimeout(ctx, e.Heartbeat)
	defer cancel()
	others, _ := e.OtherVoters()
	AskStops.AskAll(ctx, e.Port, others, struct{}{}, func(_ string, stops bool, err error) {
		var failed *net.OpError
		gone := errors.As(err, &failed) && failed.Op == "dial"
		runs = runs || !stops && !gone
	})
	return runs
}

// awaitFirstCommit returns once the new leader has committed an entry of its term, or after limit. Until then, the new leader may
// need this node's acknowledgement, because the disk of another voter may still be busy with the vote.
func awaitFirstCommit(ctx context.Context, e *Elections, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for term := e.Raft.CurrentTerm(); e.FSM.Term.Load() < term && clock.Sleep(ctx, time.Millisecond); {
	}
}

// transferTarget returns the voter with the longest log, of those that have acknowledged an append recently and were not tried. ok
// is false if there is none, or if too few voters respond to elect it. Right after its own election, a leader waits for such a
// voter, because the first acknowledgements take some milliseconds.
func (e *Elections) transferTarget(ctx context.Context, tried map[raft.ServerID]bool) (target raft.ServerID, ok bool) {
	for {
		voters := e.Voters()
		able := e.Contact.TransferTargets(voters, e.Self, e.Raft.CurrentTerm(), clock.Now().Add(-e.Heartbeat))
		able = slices.DeleteFunc(able, e.Transport.IsUnreachable) // raft would wait until the target has caught up
		if len(able)+1 > len(voters)/2 {
			for _, v := range able {
				if !tried[v] {
					return v, true
				}
			}
		}
		won := e.won.Load()
		reached := slices.ContainsFunc(voters, func(v raft.ServerID) bool { return v != e.Self && !tried[v] && !e.Transport.IsUnreachable(v) })
		if won == nil || time.Since(*won) > e.Heartbeat || e.Raft.State() != raft.Leader || !reached || !clock.Sleep(ctx, transferPause) {
			return "", false
		}
	}
}

// Transfer makes a voter the leader, or the best one if to is empty, and returns when another node leads. Its error wraps
// ErrCannotLead and says why, or membership.ErrNoMajority.
func (e *Elections) Transfer(ctx context.Context, to raft.ServerID) error {
	if to != "" {
		return e.transferTo(ctx, to)
	}
	err := fmt.Errorf("leadership cannot be transferred: %w", membership.ErrNoMajority)
	tried := make(map[raft.ServerID]bool)
	for {
		target, ok := e.transferTarget(ctx, tried)
		if _, other := e.OtherLeader(); other { // a voter that was tried, or another one that was elected
			return nil
		} else if !ok {
			return err
		}
		tried[target] = true
		if err = e.transferTo(ctx, target); err != nil {
			e.Log.Warn("a node did not take leadership over", zap.Error(err))
		}
	}
}

// transferTo transfers leadership to one voter. raft rejects writes during a transfer, until the target leads or
// raft's election timeout has passed. So this node first checks that the target can lead, and then watches its process.
func (e *Elections) transferTo(ctx context.Context, target raft.ServerID) error {
	failed := func(err error) error { return fmt.Errorf("%s %w: %w", e.Replica.NameOf(target), ErrCannotLead, err) }
	conn, err := e.checkSuccessor(ctx, target)
	if err != nil {
		return failed(err)
	}
	defer conn.Close()
	ended := e.endOf(conn)
	asked, began := make(chan error, 1), time.Now()
	go func() { asked <- askRaft(ctx, e, target) }() // it may never end, because raft drops the request when it shuts down
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	limit := time.NewTimer(e.Heartbeat + e.Heartbeat/4) // Transport.TimeoutNow alone may take a heartbeat timeout
	defer limit.Stop()
	refusing := true // raft still rejects writes, or this node no longer leads
	for why := errors.New("it has won no election in time"); ; {
		switch leader, other := e.OtherLeader(); {
		case leader == target:
			return nil
		case other:
			return failed(fmt.Errorf("%s was elected", e.Replica.NameOf(leader)))
		}
		select {
		case <-tick.C:
		case err := <-asked:
			if err != nil {
				why, refusing = err, false
				limit.Reset(time.Since(began) / 4) // if the network is slow, the target may still win an election
			}
		case <-ended:
			why, ended = errors.New("its process ended"), nil
			limit.Reset(transferPause) // raft may notice the end by itself
		case <-ctx.Done():
			return failed(context.Cause(ctx))
		case <-limit.C:
			if refusing {
				e.resume(ctx, why)
			}
			return failed(why)
		}
	}
}

// checkSuccessor returns a connection to a voter, which ends with the voter's process, or an error if the voter cannot lead
// now. The voter must have acknowledged all entries that the log had at the time of the call, because raft rejects writes
// while it sends the missing ones.
func (e *Elections) checkSuccessor(ctx context.Context, id raft.ServerID) (net.Conn, error) {
	term, last := e.Raft.CurrentTerm(), e.Raft.LastIndex()
	limit, silence := e.Heartbeat, clock.Now().Sub(later(e.Contact.LastAck(id, term), e.ElectedAt()))
	if silence > e.Heartbeat {
		limit = suspicionWait // enough to find out whether the voter's process runs
	}
	w, err := e.dialWatch(ctx, string(id), "", limit)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("it has not answered for %v", max(limit, silence).Round(time.Millisecond))
	} else if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, e.Heartbeat)
	defer cancel()
	_, err = AskConnected.Ask(ctx, e.Port, string(id), struct{}{})
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("it has not answered for %v", e.Heartbeat)
	}
	for err == nil {
		index, sent := e.Contact.Matched(id, term)
		silence = clock.Now().Sub(sent)
		switch {
		case index >= last && silence < e.Heartbeat:
			return w.conn, nil
		case clock.Sleep(ctx, transferPause):
		case index < last:
			err = fmt.Errorf("its log lacks %d of %d entries", last-index, last)
		default:
			err = fmt.Errorf("it has acknowledged no append for %v", silence.Round(time.Millisecond))
		}
	}
	w.conn.Close()
	return nil, err
}

// AskConnected asks whether a voter can connect to a majority of the voters, without which it would win no election. The
// response is an error if it cannot.
var AskConnected = peer.Question[struct{}, struct{}]{Asks: "connected", Answers: "connected"}

// HandleConnected answers AskConnected. It opens new connections, because a leader needs more than the spare ones.
func (e *Elections) HandleConnected(membership.Self, struct{}) (none struct{}, err error) {
	others, missing := e.OtherVoters()
	results := make(chan error, len(others))
	for _, id := range others {
		go func() { // ends after its timeout
			w, err := e.dialWatch(context.Background(), id, "", e.Heartbeat/2)
			if err == nil {
				w.conn.Close()
			}
			results <- err
		}()
	}
	for range others {
		if <-results == nil {
			missing--
		}
		if missing <= 0 {
			return none, nil
		}
	}
	return none, errors.New("it cannot connect to a majority of the voters")
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// askRaft makes raft transfer leadership. It returns nil when this node no longer leads.
func askRaft(ctx context.Context, e *Elections, target raft.ServerID) error {
	for {
		err := e.Raft.LeadershipTransferToServer(target, raft.ServerAddress(target)).Error()
		busy := errors.Is(err, raft.ErrLeadershipTransferInProgress) || errors.Is(err, raft.ErrEnqueueTimeout)
		if !busy || !clock.Sleep(ctx, transferPause) {
			return err
		}
	}
}

// resume ends a transfer whose target has failed, and returns when there is a leader. raft would reject writes for its election
// timeout. So if this node still leads, it calls an election, which it can win itself. Otherwise the voters agree on an election,
// which may need this node's vote even if it is stopping.
func (e *Elections) resume(ctx context.Context, cause error) {
	ctx, cancel := context.WithTimeout(ctx, electionsWaited*e.Election)
	defer cancel()
	if !e.Transport.CallElection(callPatience, func() bool { return e.Raft.State() == raft.Leader }) {
		e.suspect(e.suspicionOf("", clock.Now(), cause))
	}
	for e.Leader() == "" && clock.Sleep(ctx, time.Millisecond) {
	}
}
