package transport

import (
	"errors"
	"io"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/hashicorp/raft"
)

// MaxPool is the number of idle connections to each peer that raft's transport keeps.
const MaxPool = 3

// RequestVote implements raft.Transport. It fails while the disk hangs, because this node could not
// lead.
func (t *Transport) RequestVote(id raft.ServerID, addr raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if err := t.cfg.Gate.Check(); err != nil {
		return err
	}
	t.tally.noteRequest(args.Term)
	err := retryStaleConn(func() error { return t.NetworkTransport.RequestVote(id, addr, args, resp) })
	err = t.checkResponse(id, args.Term, resp.Term, err)
	if err != nil || !resp.Granted {
		t.tally.noteLoss(args.Term)
	}
	return err
}

// tally counts the votes that this node did not get in its last election. raft asks the peers one
// after the other, and may write its own vote to the disk in between.
type tally struct {
	mu          sync.Mutex
	term        uint64
	lost        int
	lastRequest time.Time // when the last peer was asked
}

func (c *tally) noteRequest(term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term > c.term {
		c.term = term
		c.lost = 0
	}
	c.lastRequest = clock.Now()
}

func (c *tally) noteLoss(term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term == c.term {
		c.lost++
	}
}

// MayWin reports whether a majority of the voters may still vote for this node in its last
// election, which ends after timeout. calledAt is when the node decided to call one.
func (t *Transport) MayWin(calledAt time.Time, voters int, timeout time.Duration) bool {
	c := &t.tally
	c.mu.Lock()
	defer c.mu.Unlock()
	if calledAt.After(c.lastRequest) { // raft has not asked any peer yet
		return true
	}
	return voters-c.lost >= membership.Majority(voters) && clock.Now().Sub(c.lastRequest) < timeout
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(id raft.ServerID, addr raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if err := t.cfg.Gate.Check(); err != nil {
		return err
	}
	err := retryStaleConn(func() error { return t.NetworkTransport.RequestPreVote(id, addr, args, resp) })
	return t.checkResponse(id, args.Term, resp.Term, err)
}

// retryStaleConn calls ask again if the connection has ended. The connections in raft's pool may
// belong to an earlier run of the peer, and a lost vote costs an election timeout. A repeated
// request is harmless, because a peer votes for the same candidate again.
func retryStaleConn(ask func() error) error {
	err := ask()
	for range MaxPool {
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
			return err
		}
		err = ask()
	}
	return err
}
