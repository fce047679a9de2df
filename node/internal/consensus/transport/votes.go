package transport

import (
	"errors"
	"io"
	"net"
	"slices"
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
	t.tally.noteResult(args.Term, err == nil && resp.Granted)
	return err
}

// tally counts the votes of this node's last election. raft asks the peers one after the other, and
// may write its own vote to the disk in between.
type tally struct {
	mu        sync.Mutex
	term      uint64
	pending   int // requests without a result
	lost      int
	changedAt time.Time // of the last request or result
}

func (c *tally) noteRequest(term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term > c.term {
		c.term = term
		c.pending = 0
		c.lost = 0
	}
	if term == c.term {
		c.pending++
		c.changedAt = clock.Now()
	}
}

func (c *tally) noteResult(term uint64, isGranted bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term != c.term {
		return
	}
	c.pending--
	c.changedAt = clock.Now()
	if !isGranted {
		c.lost++
	}
}

// MayWin reports whether a majority of the voters may still vote for this node in its last
// election. A vote is on its way until its request fails, however slow the voter's disk is. Once all
// requests have a result, raft has timeout to count them. calledAt is when the node decided to call
// an election.
func (t *Transport) MayWin(calledAt time.Time, voters int, timeout time.Duration) bool {
	c := &t.tally
	c.mu.Lock()
	defer c.mu.Unlock()
	if calledAt.After(c.changedAt) { // raft has not asked any peer yet
		return true
	}
	isOpen := c.pending > 0 || clock.Now().Sub(c.changedAt) < timeout
	return isOpen && voters-c.lost >= membership.Majority(voters)
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(id raft.ServerID, addr raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if err := t.cfg.Gate.Check(); err != nil {
		return err
	}
	err := retryStaleConn(func() error { return t.NetworkTransport.RequestPreVote(id, addr, args, resp) })
	return t.checkResponse(id, args.Term, resp.Term, err)
}

// endsOfConnection are the errors of a connection to a process that has ended. The port closes such a
// connection itself once it has met the next process.
var endsOfConnection = []error{io.EOF, syscall.ECONNRESET, syscall.EPIPE, net.ErrClosed}

// retryStaleConn calls ask again if the connection has ended. The connections in raft's pool may
// belong to an earlier run of the peer, and a lost vote costs an election timeout. A repeated
// request is harmless, because a peer votes for the same candidate again.
func retryStaleConn(ask func() error) error {
	err := ask()
	for range MaxPool {
		if !slices.ContainsFunc(endsOfConnection, func(end error) bool { return errors.Is(err, end) }) {
			return err
		}
		err = ask()
	}
	return err
}
