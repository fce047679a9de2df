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

// snapshotReadTimeout is how long we wait for the next chunk of a snapshot. raft reads snapshots on
// its main loop with no deadline, so a leader that hung mid-transfer would otherwise leave the
// follower unable to vote.
const snapshotReadTimeout = 5 * time.Second

var errSenderStalled = errors.New("the sender stopped in the middle of the snapshot")

// install streams a leader's snapshot to raft, validating it along the way. If it is invalid, raft
// sees a read error instead of EOF. This matters because raft stores a snapshot before the state
// machine reads it, so a bad one would prevent the node from restarting.
func (t *Transport) install(rpc raft.RPC, req *raft.InstallSnapshotRequest) {
	incoming := &IncomingSnapshot{Index: req.LastLogIndex, Size: req.Size}
	t.IncomingSnapshot.Store(incoming)
	checked, toRaft := io.Pipe()
	raftResponse := make(chan raft.RPCResponse, 1)

	// Hold back raft's response until the whole snapshot has been read, since the next message
	// follows it on the same connection. The goroutine exits when the connection closes, if not
	// before.
	go func() {
		timer := time.AfterFunc(t.readTimeout, func() { toRaft.CloseWithError(errSenderStalled) })
		state := snapshotReader{rpc.Reader, incoming, timer, t.readTimeout}
		err := checkState(io.TeeReader(state, toRaft), req)
		timer.Stop()
		t.cfg.PeerProgress.recordRejected(err)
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

// A snapshotReader tracks the progress of a snapshot and times out stalled reads. The timer only
// runs during Read, so a slow consumer doesn't trigger it.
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

// checkState reads a snapshot and returns an error if it is invalid or newer than req claims.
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

// IncomingSnapshot describes a snapshot that is being received from the leader.
type IncomingSnapshot struct {
	Index    uint64 // index of the snapshot's last entry
	Size     int64
	Received atomic.Int64 // bytes received so far
}
