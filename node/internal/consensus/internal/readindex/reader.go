// Package readindex ensures that a read on any node sees all the writes that its consistency level
// guarantees. For a linearizable read, the leader confirms its leadership with a majority and returns
// a log index. The read waits until the local node has applied that index (ReadIndex in Ongaro's
// thesis, 6.4). Package engine then reads the state.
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
	"github.com/dengine/dengine/node/internal/consensus/internal/replica"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// Reader waits until this node's state is new enough for a read.
//
// Its goroutines are catchUp, learnCommits and reachability.run. While there are reads, there is
// also one for each of the two rounds, and one for each connection to a peer.
type Reader struct {
	Config
	QuorumRounds    *rounds // rounds in which this node, as the leader, asks the voters
	ReadIndexRounds *rounds // rounds in which this node asks the leader, which may be this node
	Leader          leader
	follower        follower
	reachability    reachability
	Freshness       freshness

	QuorumRoundCount atomic.Uint64 // for metrics: rounds that asked the voters
}

// Config has the dependencies and settings of a Reader.
type Config struct {
	Replica        *replica.Replica
	Transport      *transport.Transport
	PeerProgress   *transport.PeerProgress
	Port           *peer.Port
	Tasks          *syncs.WaitGroup
	Ctx            context.Context // cancelled when the node stops
	Timeout        time.Duration   // how long a read may wait for a state that is new enough
	RequestTimeout time.Duration   // after this time without a response, the leader counts as unreachable
	CommitTimeout  time.Duration   // see learnCommits
	OnCaughtUp     func()          // called when this node has first caught up
}

// New returns a Reader; Start starts its goroutines.
func New(cfg Config) *Reader {
	r := &Reader{Config: cfg}
	r.Leader.reader = r
	r.Leader.client = peer.NewReadIndexClient(r.Port, r.Tasks, r.RequestTimeout, peer.StreamTerm, r.Leader.handleResponse)
	r.follower.reader = r
	r.follower.client = peer.NewReadIndexClient(r.Port, r.Tasks, r.RequestTimeout, peer.StreamIndex, r.follower.handleResponse)
	r.reachability.reader = r
	r.reachability.client = peer.NewReadIndexClient(r.Port, r.Tasks, r.RequestTimeout, peer.StreamTerm, r.reachability.handleResponse)
	r.QuorumRounds = &rounds{reader: r, run: r.Leader.Run}
	r.ReadIndexRounds = &rounds{reader: r, run: r.follower.run}
	return r
}

// Start starts the goroutines that keep the state up to date, until Ctx is done.
func (r *Reader) Start() {
	r.Tasks.Go(r.catchUp)
	r.Tasks.Go(r.learnCommits)
	r.Tasks.Go(r.reachability.run)
}

// Close closes the connections to peers. The goroutines exit when Ctx is done.
func (r *Reader) Close() {
	r.Leader.client.Close()
	r.follower.client.Close()
	r.reachability.client.Close()
}

// AwaitIndex waits until this node has applied an index. It returns ErrBehind after Config.Timeout.
func (r *Reader) AwaitIndex(ctx context.Context, index uint64) error {
	if r.Replica.FSM.Index.Load() >= index {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	stop := context.AfterFunc(r.Ctx, cancel) // the node waits for its reads when it closes
	defer stop()
	if err := r.Replica.FSM.Await(ctx, index); err != nil {
		if r.Ctx.Err() != nil {
			return outcome.ErrClosed
		}
		return fmt.Errorf("%w: index %d, applied %d: %w", outcome.ErrBehind, index, r.Replica.FSM.Index.Load(), err)
	}
	return nil
}

// AwaitReadIndex waits until this node has applied all writes that were acknowledged before the
// call. It returns ErrNoLeader, ErrLeaderUnreachable, ErrBehind, ErrClosed or the cause of ctx.
func (r *Reader) AwaitReadIndex(ctx context.Context) error {
	return r.ReadIndexRounds.Join().await(ctx)
}

// catchUp runs rounds until one succeeds. A node that has just started may have an old state, and
// the leader's appends do not show that.
func (r *Reader) catchUp() {
	for r.AwaitReadIndex(r.Ctx) != nil { // reads and the health port report the error
		if !clock.Sleep(r.Ctx, maxRetryPause) {
			return
		}
	}
}

// NoteFresh records that this node's state has all writes that were acknowledged before a moment.
func (r *Reader) NoteFresh(since time.Time) {
	isFirst := r.Freshness.advance(since)
	if isFirst {
		r.OnCaughtUp()
	}
}

// learnCommits asks the leader for its commit index if new entries are not committed within
// CommitTimeout. While there are more writes, each append has the commit index of the writes
// before, so there is no need to ask. raft's own solution is to send empty appends all the time,
// which were most of the work of an idle cluster.
//
// If reads wait for a change, the first entry after a pause is not worth that delay: the follower
// asks immediately, and again until CommitTimeout has passed.
func (r *Reader) learnCommits() {
	var previous time.Time // when the last entries were committed
	for {
		var last uint64
		select {
		case last = <-r.Transport.ReceivedIndex:
		case <-r.Ctx.Done():
			return
		}
		var eagerUntil time.Time
		if r.Replica.FSM.HasWaiters() && time.Since(previous) > r.CommitTimeout {
			eagerUntil = time.Now().Add(r.CommitTimeout)
		}
		for time.Now().Before(eagerUntil) || clock.Sleep(r.Ctx, r.CommitTimeout) {
			if r.Replica.Raft.CommitIndex() >= last || r.Replica.Raft.State() != raft.Follower {
				break
			}
			if err := r.AwaitReadIndex(r.Ctx); err != nil { // follower.attempt passes the index to raft
				eagerUntil = time.Time{} // the next attempt may fail immediately too
			}
		}
		previous = time.Now()
	}
}

// freshness has the latest moment for which this node's state certainly has all writes that were
// acknowledged before. Appends do not prove that, because they may have waited in a socket, and
// their sender may no longer lead.
type freshness struct{ since atomic.Pointer[time.Time] } // nil if there is no such moment yet

// advance moves the moment forward, and reports whether there was none before.
func (f *freshness) advance(to time.Time) (isFirst bool) {
	for {
		old := f.since.Load()
		if old != nil && !to.After(*old) {
			return false
		}
		if f.since.CompareAndSwap(old, &to) {
			return old == nil
		}
	}
}

// HasCaughtUp reports whether the state was complete at some moment since the node started.
func (f *freshness) HasCaughtUp() bool { return f.since.Load() != nil }

// HasWritesBefore reports whether the state has all writes that were acknowledged before t.
func (f *freshness) HasWritesBefore(t time.Time) bool {
	since := f.since.Load()
	return since != nil && !since.Before(t)
}

// errNotConfirmed means that no leader has confirmed that it leads: no leader is known, the leader
// has not applied an entry of its own term yet, or too few voters responded in time.
var errNotConfirmed = outcome.NoLeader(errors.New("timed out waiting for a leader to confirm its leadership"))
