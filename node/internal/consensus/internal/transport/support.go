package transport

import (
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// A voter may support an election, and then acknowledge a message of the old leader before the request for its
// vote arrives. That leader's lease counts on the acknowledgement. So the vote waits until the lease has expired.

// support is the last time that this node has supported an election.
type support struct {
	term       uint64
	at         time.Time
	waitsUntil time.Time // see PeerProgress.Announced
}

// NoteSupport records that this node supports an election now.
func (t *Transport) NoteSupport() {
	_, waitsUntil := t.cfg.PeerProgress.Announced()
	t.support.Store(&support{t.cfg.Raft().CurrentTerm(), clock.Now(), waitsUntil})
}

// delayVote returns a request for a vote whose response waits for the leader timeouts that were announced after
// this node's support. Older support does not count, because the vote may then be for a transfer.
func (t *Transport) delayVote(rpc raft.RPC) raft.RPC {
	s := t.support.Load()
	if s == nil || s.term != t.cfg.Raft().CurrentTerm() || time.Since(s.at) > 2*t.cfg.HeartbeatTimeout {
		return rpc
	}
	responses := make(chan raft.RPCResponse, 1)
	t.wg.Go(func() {
		select {
		case resp := <-responses: // raft has the next term now, so the old leader announces nothing more
			if _, waitsUntil := t.cfg.PeerProgress.Announced(); waitsUntil.After(s.waitsUntil) {
				clock.Sleep(t.ctx, time.Until(waitsUntil))
			}
			rpc.Respond(resp.Response, resp.Error)
		case <-t.ctx.Done():
		}
	})
	return raft.RPC{Command: rpc.Command, RespChan: responses}
}
