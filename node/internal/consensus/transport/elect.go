package transport

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
)

// raft v1.7.3 calls an election after any TimeoutNow, whatever its state. The voters then vote even if they have promised
// the leader to elect no other node. So a TimeoutNow is valid only in the term in which it was sent, and the leases of that
// term end first.

const (
	turnWait     = time.Millisecond       // for raft to accept a message while turn is held
	takeOverWait = 200 * time.Millisecond // for a busy raft to accept leadership; the old leader rejects writes in the meantime
)

// CallElection makes raft call an election at once, without pre-vote, if holds returns true. raft's state and leader do not
// change between the call of holds and the election. CallElection returns false if holds does, or if raft is busy for longer
// than patience. A raft that is a candidate already ignores the call: see EndCandidacy.
func (t *Transport) CallElection(patience time.Duration, holds func() bool) bool {
	return t.sendToRaft(patience, func() any {
		if !holds() {
			return nil
		}
		return &raft.TimeoutNowRequest{RPCHeader: localHeader}
	})
}

// EndCandidacy makes raft a follower if it is a candidate, and reports whether it did. After a vote that no candidate has
// won, raft v1.7.3 waits for its election timeout. An append of the next term, which names no leader, ends that.
func (t *Transport) EndCandidacy(patience time.Duration) bool {
	return t.sendToRaft(patience, func() any {
		r := t.raft.Load()
		if r.State() != raft.Candidate {
			return nil
		}
		return &raft.AppendEntriesRequest{RPCHeader: localHeader, Term: r.CurrentTerm() + 1}
	})
}

// SetRaft gives the transport the raft that uses it. The caller calls it once, before peers can
// connect.
func (t *Transport) SetRaft(r *raft.Raft) {
	t.raft.Store(r)
	// raft calls an observer's filter on the goroutine that has made the change. So after a change
	// of its state or leader, raft waits here until sendToRaft has given up any message that it
	// chose before the change.
	r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			t.turn.Lock()
			defer t.turn.Unlock()
		}
		return false
	}))
}

// localHeader is the header of the messages that this node sends to its own raft.
var localHeader = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}

// sendToRaft sends raft the message that choose returns, and returns true when raft has answered. It returns false if choose
// returns nil, or if raft accepts no message for longer than patience. It calls choose before each attempt, while it holds
// turn.
func (t *Transport) sendToRaft(patience time.Duration, choose func() any) bool {
	answer := make(chan raft.RPCResponse, 1)
	end := time.Now().Add(patience)
	for taken := false; !taken; {
		t.turn.Lock()
		message := choose()
		if message != nil {
			select {
			case t.RPCs <- raft.RPC{Command: message, RespChan: answer}:
				taken = true
			case <-time.After(turnWait):
			}
		}
		t.turn.Unlock()
		if !taken && (message == nil || time.Now().After(end)) {
			return false
		}
	}
	select {
	case <-answer:
		return true
	case <-t.closed:
		return false
	}
}

// takeOver reports whether rpc is a request to take over leadership. If so, it makes raft call an election, and answers the
// request.
func (t *Transport) takeOver(rpc raft.RPC) bool {
	if _, transfer := rpc.Command.(*raft.TimeoutNowRequest); !transfer {
		return false
	}
	var err error
	switch {
	case t.Closing():
		err = errors.New("it is stopping too")
	case !t.CallElection(takeOverWait, func() bool { return t.position().check(rpc.Command) == nil }):
		err = errors.New("its raft is busy")
	}
	rpc.Respond(&raft.TimeoutNowResponse{}, err)
	return true
}

// TimeoutNow implements raft.Transport. It ends the leases of this term before it sends the message. After an error, the peer may
// still become the leader.
func (t *Transport) TimeoutNow(id raft.ServerID, addr raft.ServerAddress, args *raft.TimeoutNowRequest, _ *raft.TimeoutNowResponse) error {
	if err := t.Disk.Check(); err != nil {
		return err
	}
	term := t.raft.Load().CurrentTerm()
	t.Contact.EndLeases(term)
	args.Addr = termOfTransfer(term)
	answered := make(chan error, 1)
	go func() { // ends after the timeout of raft's transport
		answered <- retryStaleConn(func() error { return t.NetworkTransport.TimeoutNow(id, addr, args, new(raft.TimeoutNowResponse)) })
	}()
	select {
	case err := <-answered:
		return err
	case <-time.After(t.TransferTimeout): // raft rejects writes until this method returns
		return fmt.Errorf("it has not answered within %v", t.TransferTimeout)
	}
}

// termOfTransfer returns the term as a TimeoutNow carries it: in the field for the sender's address, since the message has
// no term.
func termOfTransfer(term uint64) []byte { return strconv.AppendUint(nil, term, 10) }
