package transport

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// raft v1.7.3 calls an election after any TimeoutNow, whatever its state, and the voters then vote
// even if they hear a leader. So a TimeoutNow is valid only in the term in which it was sent.

const (
	// attemptTimeout is how long raft may take to accept a message while stateMu is held.
	attemptTimeout = time.Millisecond
	// takeOverTimeout is how long a busy raft may take to accept leadership. The old leader rejects
	// writes in the meantime.
	takeOverTimeout = 200 * time.Millisecond
)

// CallElection makes raft call an election immediately, without pre-vote, if isJustified returns true.
// raft's state and leader do not change between the call of isJustified and the election.
// CallElection returns false if isJustified does, or if raft is busy for longer than timeout. A
// raft that is a candidate already ignores the call: see EndCandidacy.
//
// The absent voters are asked too, but MayWin counts on one only after NoteAbility has confirmed that
// it can vote.
func (t *Transport) CallElection(timeout time.Duration, isJustified func() bool, absent ...raft.ServerID) bool {
	return t.sendToRaft(timeout, func() any {
		if !isJustified() {
			return nil
		}
		t.tally.noteCall(absent)
		return &raft.TimeoutNowRequest{RPCHeader: localHeader}
	})
}

// EndCandidacy makes raft a follower if it is a candidate, and reports whether it did. After a vote
// that no candidate has won, raft v1.7.3 waits for its election timeout. An append of the next
// term, which names no leader, ends that.
func (t *Transport) EndCandidacy(timeout time.Duration) bool {
	return t.sendToRaft(timeout, func() any {
		r := t.cfg.Raft()
		if r.State() != raft.Candidate {
			return nil
		}
		return &raft.AppendEntriesRequest{RPCHeader: localHeader, Term: r.CurrentTerm() + 1}
	})
}

// Observe must be called at each change of raft's state or leader, from the filter of an observer.
// raft calls that filter on the goroutine that has made the change. So raft waits here until sendToRaft
// has given up any message that it chose before the change.
func (t *Transport) Observe() {
	t.stateMu.Lock()
	defer t.stateMu.Unlock()
}

// localHeader is the header of the messages that this node sends to its own raft.
var localHeader = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}

// sendToRaft sends raft the message that choose returns, and returns true when raft has responded.
// It returns false if choose returns nil, or if raft accepts no message within timeout.
//
// It holds stateMu only for short attempts, and calls choose anew for each one, because raft
// may be waiting for stateMu itself, after a change that makes the message wrong.
func (t *Transport) sendToRaft(timeout time.Duration, choose func() any) bool {
	response := make(chan raft.RPCResponse, 1)
	deadline := time.Now().Add(timeout)
	for {
		t.stateMu.Lock()
		message := choose()
		if message == nil {
			t.stateMu.Unlock()
			return false
		}
		select {
		case t.RPCs <- raft.RPC{Command: message, RespChan: response}:
			t.stateMu.Unlock()
			select {
			case <-response:
				return true
			case <-t.ctx.Done():
				return false
			}
		case <-time.After(attemptTimeout):
			t.stateMu.Unlock()
		}
		if time.Now().After(deadline) {
			return false
		}
	}
}

// takeOver makes raft call an election, because the leader transfers its leadership to this node.
func (t *Transport) takeOver(req *raft.TimeoutNowRequest) error {
	if t.cfg.IsDraining() {
		return errors.New("it is also stopping")
	}
	isValid := func() bool { return t.localState().check(req) == nil }
	if !t.CallElection(takeOverTimeout, isValid) {
		return errors.New("its Raft loop is busy")
	}
	return nil
}

// TimeoutNow implements raft.Transport. After an error, the peer may still become the leader.
//
// raft rejects writes until this method returns, even in a later term. So it stops waiting for the
// response when this node no longer leads.
func (t *Transport) TimeoutNow(id raft.ServerID, addr raft.ServerAddress, args *raft.TimeoutNowRequest, _ *raft.TimeoutNowResponse) error {
	if err := t.cfg.Gate.Check(); err != nil {
		return err
	}
	term := t.cfg.Raft().CurrentTerm()
	args.Addr = termOfTransfer(term)
	t.handover.Store(&handover{term, time.Now()})
	result := make(chan error, 1)
	go func() { // exits with the connection, which the port closes if it stalls
		result <- retryStaleConn(func() error {
			return t.NetworkTransport.TimeoutNow(id, addr, args, new(raft.TimeoutNowResponse))
		})
		t.Changed.Notify()
	}()
	isOver := func() bool { return len(result) > 0 || !t.isLeaderOf(id, term) }
	isInTime := syncs.AwaitFor(context.Background(), t.cfg.HeartbeatTimeout, isOver, &t.Changed)
	if len(result) > 0 {
		return <-result
	}
	if !isInTime {
		return fmt.Errorf("it did not respond within %v", t.cfg.HeartbeatTimeout)
	}
	return nil
}

// handover is a TimeoutNow that this leader has sent.
type handover struct {
	term uint64
	sent time.Time
}

// IsHandingOver reports whether this leader has asked a peer to call an election. The voters then
// elect that peer although they hear this leader, which may learn of it only later. If the term does
// not change, the handover expires after twice Config.HeartbeatTimeout, when raft gives it up too.
func (t *Transport) IsHandingOver(term uint64) bool {
	h := t.handover.Load()
	return h != nil && h.term == term && time.Since(h.sent) < 2*t.cfg.HeartbeatTimeout
}

// termOfTransfer returns the term as a TimeoutNow carries it: in the field for the sender's
// address, since the message has no term.
func termOfTransfer(term uint64) []byte { return strconv.AppendUint(nil, term, 10) }
