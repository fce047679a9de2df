package transport

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// statePatience is the time limit for the next part of a snapshot. raft reads a snapshot on its main loop, without a
// deadline. If the leader hung in the meantime, the follower could not vote.
const statePatience = 5 * time.Second

var errSilentSender = errors.New("the sender stopped in the middle of the snapshot")

// install passes a leader's snapshot to raft, and checks the state on the way. If the state is invalid, raft gets an error
// before the end. Otherwise raft would store the snapshot before the state machine reads it, and the node could not start
// again.
func (t *Transport) install(rpc raft.RPC) {
	q, state, answer := rpc.Command.(*raft.InstallSnapshotRequest), rpc.Reader, rpc.RespChan
	incoming := &IncomingSnapshot{Index: q.LastLogIndex, Size: q.Size}
	t.Incoming.Store(incoming)
	forRaft, toRaft := io.Pipe()
	decided := make(chan raft.RPCResponse, 1)
	// This goroutine ends with the connection at the latest. raft's goroutine of the connection continues to read once it
	// has the answer.
	go func() {
		silence := time.AfterFunc(t.patience, func() { toRaft.CloseWithError(errSilentSender) })
		received := timed{io.TeeReader(state, incoming), silence, t.patience}
		err := checkState(io.TeeReader(received, toRaft), q)
		silence.Stop()
		t.Contact.noteRejected(err)
		toRaft.CloseWithError(err)
		_, _ = io.Copy(io.Discard, state)
		select {
		case r := <-decided:
			t.Incoming.CompareAndSwap(incoming, nil)
			answer <- r
		case <-t.closed:
		}
	}()
	rpc.Reader, rpc.RespChan = forRaft, decided
	if !t.deliver(rpc) {
		forRaft.Close()
	}
}

// timed is a reader whose timer runs only during a read, so the caller may take any time between two reads.
type timed struct {
	io.Reader
	timer    *time.Timer
	patience time.Duration
}

func (t timed) Read(b []byte) (int, error) {
	t.timer.Reset(t.patience)
	defer t.timer.Stop()
	return t.Reader.Read(b)
}

// checkState reads the state of a snapshot. It returns an error if the state is invalid, or newer than the request says.
func checkState(state io.Reader, q *raft.InstallSnapshotRequest) error {
	index, term, err := kv.CheckSnapshot(state)
	if err == nil && (index > q.LastLogIndex || term > q.LastLogTerm) {
		err = fmt.Errorf("the state has entry %d of term %d", index, term)
	}
	if err != nil {
		return fmt.Errorf("snapshot up to entry %d of term %d: %w", q.LastLogIndex, q.LastLogTerm, err)
	}
	return nil
}

// IncomingSnapshot is a snapshot that a leader is sending to this node.
type IncomingSnapshot struct {
	Index uint64 // of its last entry
	Size  int64
	Got   atomic.Int64 // bytes received so far
}

// Write counts the bytes of b as received.
func (a *IncomingSnapshot) Write(b []byte) (int, error) {
	a.Got.Add(int64(len(b)))
	return len(b), nil
}
