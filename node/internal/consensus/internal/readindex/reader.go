// Package readindex ensures that a read on any node sees all the writes that its consistency level
// guarantees. It implements ReadIndex (Ongaro's thesis, 6.4); docs/internals/consensus.md explains
// how, and why that is safe.
//
// The consistency levels are defined in package engine, which uses a Reader through consensus.Group.
package readindex

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/raftstate"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// A Reader waits until this node's state is recent enough for a read.
//
// It runs catchUp, pollCommitIndex, applyProofs and reachability.run in the background. While reads
// are in flight, there is also a goroutine for each of the two kinds of round and for each peer
// connection.
type Reader struct {
	Config

	QuorumRounds    *roundRunner // the leader confirms its term with the voters
	ReadIndexRounds *roundRunner // any node fetches the read index from the leader

	Leader       leader
	follower     follower
	reachability reachability
	Freshness    freshness
	contact      contact
	proofs       chan proof // see applyProofs

	QuorumRoundCount atomic.Uint64 // number of quorum rounds run, for metrics
}

// Config holds a Reader's settings and dependencies.
type Config struct {
	Replica      *raftstate.Replica
	Transport    *transport.Transport
	PeerProgress *transport.PeerProgress
	Port         *peer.Port
	Tasks        *syncs.WaitGroup
	Ctx          context.Context // cancelled when the node stops

	Timeout        time.Duration // how long a read may wait for the state to catch up
	RequestTimeout time.Duration // how long before an unresponsive leader is considered unreachable
	CommitTimeout  time.Duration // see pollCommitIndex
	OnCaughtUp     func()        // notifies consensus.Group the first time this node catches up
}

// New returns a Reader. Call Start to launch its goroutines.
func New(cfg Config) *Reader {
	r := &Reader{Config: cfg, proofs: make(chan proof, 1)}

	r.contact.reader = r

	r.Leader.reader = r
	r.Leader.client = peer.NewReadIndexClient(r.Port, r.Tasks, r.RequestTimeout, peer.StreamTerm, r.Leader.handleResponse)

	r.follower.reader = r
	r.follower.client = peer.NewReadIndexClient(r.Port, r.Tasks, r.RequestTimeout, peer.StreamIndex, r.follower.handleResponse)

	r.reachability.reader = r
	r.reachability.epoch = clock.Now()
	r.reachability.client = peer.NewReadIndexClient(r.Port, r.Tasks, r.RequestTimeout,
		peer.StreamTerm, r.reachability.handleResponse)

	r.QuorumRounds = &roundRunner{reader: r, run: r.Leader.Run}
	r.ReadIndexRounds = &roundRunner{reader: r, run: r.follower.run}
	return r
}

// Start launches the goroutines that keep the state up to date. They run until Ctx is done.
func (r *Reader) Start() {
	r.Tasks.Go(r.catchUp)
	r.Tasks.Go(r.pollCommitIndex)
	r.Tasks.Go(r.applyProofs)
	r.Tasks.Go(r.reachability.run)
}

// Close closes the connections to peers. The goroutines exit when Ctx is done.
func (r *Reader) Close() {
	r.Leader.client.Close()
	r.follower.client.Close()
	r.reachability.client.Close()
}

// AwaitIndex waits until this node has applied index. It returns ErrBehind if Config.Timeout
// expires first.
func (r *Reader) AwaitIndex(ctx context.Context, index uint64) error {
	if r.Replica.FSM.Index.Load() >= index {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	stop := context.AfterFunc(r.Ctx, cancel) // shutdown waits for reads, so abort them
	defer stop()

	if err := r.Replica.FSM.Await(ctx, index); err != nil {
		if r.Ctx.Err() != nil {
			return outcome.ErrClosed
		}
		return fmt.Errorf("%w: index %d, applied %d: %w", outcome.ErrBehind, index, r.Replica.FSM.Index.Load(), err)
	}
	return nil
}

// AwaitReadIndex waits until this node has applied every write acknowledged before the call. It can
// fail with ErrNoLeader, ErrLeaderUnreachable, ErrBehind, ErrClosed or the context's cause.
func (r *Reader) AwaitReadIndex(ctx context.Context) error {
	return r.ReadIndexRounds.Join().await(ctx)
}

// catchUp runs rounds until one succeeds. A node that has just started may have stale state, and
// cannot tell from the leader's appends alone.
func (r *Reader) catchUp() {
	for r.AwaitReadIndex(r.Ctx) != nil { // errors are surfaced by reads and health checks
		if !clock.Sleep(r.Ctx, maxBackoff) {
			return
		}
	}
}

// MarkFresh records that this node's state includes every write acknowledged before asOf.
func (r *Reader) MarkFresh(asOf time.Time) {
	first := r.Freshness.advance(asOf)
	if first {
		r.OnCaughtUp()
	}
}

// pollCommitIndex asks the leader for its commit index whenever new entries are still uncommitted
// after CommitTimeout. This doesn't happen under a steady stream of writes, because each append
// carries the commit index for the previous ones. raft's own solution is to send empty appends
// constantly, but those accounted for most of an idle cluster's work.
//
// If any reads are waiting for a change, the first entry after an idle period skips the delay. In
// that case, we poll immediately and keep polling until CommitTimeout has elapsed.
func (r *Reader) pollCommitIndex() {
	var lastCommitAt time.Time
	for {
		var last uint64
		select {
		case last = <-r.Transport.ReceivedIndex:
		case <-r.Ctx.Done():
			return
		}

		var eagerUntil time.Time
		if r.Replica.FSM.HasWaiters() && time.Since(lastCommitAt) > r.CommitTimeout {
			eagerUntil = time.Now().Add(r.CommitTimeout)
		}

		for time.Now().Before(eagerUntil) || clock.Sleep(r.Ctx, r.CommitTimeout) {
			if r.Replica.Raft.CommitIndex() >= last || r.Replica.Raft.State() != raft.Follower {
				break
			}
			if err := r.AwaitReadIndex(r.Ctx); err != nil { // follower.attempt passes the index to raft
				eagerUntil = time.Time{} // stop polling eagerly so that we don't spin on errors
			}
		}
		lastCommitAt = time.Now()
	}
}

// errNotConfirmed means that leadership could not be confirmed. Either there is no known leader,
// the leader has not yet applied an entry from its own term, or too few voters responded in time.
var errNotConfirmed = outcome.NoLeader(errors.New("timed out waiting for a leader to confirm its leadership"))
