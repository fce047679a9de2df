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

// snapshotReadTimeout is the time limit for the next part of a snapshot. raft reads a snapshot on
// its main loop, without a deadline. If the leader hung in the meantime, the follower could not
// vote.
const snapshotReadTimeout = 5 * time.Second

var errSilentSender = errors.New("the sender stopped in the middle of the snapshot")

// install passes a leader's snapshot to raft, and checks the state on the way. If the state is
// invalid, raft gets an error before the end. Otherwise raft would store the snapshot before the
// state machine reads it, and the node could not start again.
func (t *Transport) install(rpc raft.RPC, req *raft.InstallSnapshotRequest) {
	incoming := &IncomingSnapshot{Index: req.LastLogIndex, Size: req.Size}
	t.IncomingSnapshot.Store(incoming)
	checked, toRaft := io.Pipe()
	raftResponse := make(chan raft.RPCResponse, 1)
	// This goroutine exits with the connection at the latest. It holds raft's response back until
	// the whole snapshot is read, because the connection's next message follows the snapshot.
	go func() {
		timer := time.AfterFunc(t.readTimeout, func() { toRaft.CloseWithError(errSilentSender) })
		state := snapshotReader{rpc.Reader, incoming, timer, t.readTimeout}
		err := checkState(io.TeeReader(state, toRaft), req)
		timer.Stop()
		t.cfg.PeerProgress.noteRejected(err)
		toRaft.CloseWithError(err)
		_, _ = io.Copy(io.Discard, rpc.Reader)
		select {
		case r := <-raftResponse:
			t.IncomingSnapshot.CompareAndSwap(incoming, nil)
			rpc.RespChan <- r
		case <-t.ctx.Done():
		}
	}()
	if !t.deliver(raft.RPC{Command: req, Reader: checked, RespChan: raftResponse}) {
		checked.Close()
	}
}

// snapshotReader counts the bytes of a snapshot. Its timer runs only during a read, so the caller
// may take any time between two reads.
type snapshotReader struct {
	source   io.Reader
	progress *IncomingSnapshot
	timer    *time.Timer
	timeout  time.Duration
}

func (r snapshotReader) Read(b []byte) (int, error) {
	r.timer.Reset(r.timeout)
	defer r.timer.Stop()
	n, err := r.source.Read(b)
	r.progress.Received.Add(int64(n))
	return n, err
}

// checkState reads the state of a snapshot. It returns an error if the state is invalid, or newer
// than the request says.
func checkState(state io.Reader, req *raft.InstallSnapshotRequest) error {
	index, term, err := kv.CheckSnapshot(state)
	if err == nil && (index > req.LastLogIndex || term > req.LastLogTerm) {
		err = fmt.Errorf("the state is at entry %d of term %d", index, term)
	}
	if err != nil {
		return fmt.Errorf("snapshot up to entry %d of term %d: %w", req.LastLogIndex, req.LastLogTerm, err)
	}
	return nil
}

// IncomingSnapshot is a snapshot that a leader is sending to this node.
type IncomingSnapshot struct {
	Index    uint64 // of its last entry
	Size     int64
	Received atomic.Int64 // bytes received so far
}
