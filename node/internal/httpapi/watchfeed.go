package httpapi

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

const (
	heartbeatInterval   = 3 * time.Second
	heartbeatRetryDelay = 100 * time.Millisecond // after the leader has failed to confirm the state

	// shareTime is how long a round stays available to other watches. The TTLs in it age meanwhile.
	shareTime = 100 * time.Millisecond

	minPause = 2 * time.Millisecond // between rounds; see protocol.WatchPause
)

// feeds holds what an API's watches share.
type feeds struct {
	node                   *engine.Node
	heartbeat, minLifetime time.Duration // constant, except in tests

	watches atomic.Int64
	beat    atomic.Pointer[beat]
	memory  connlimit.Shares // for rounds; see round.reserve

	mu        sync.Mutex
	byQuery   map[listQuery]*feed
	isBeating bool // keepConfirming is running
}

// A beat is the result of the latest attempt to have the leader confirm this node's state.
type beat struct {
	asked time.Time // if err is nil, the state includes every write acknowledged before this
	err   error
	next  chan struct{} // closed when the beat is replaced
}

func newFeeds(n *engine.Node) *feeds {
	all := &feeds{node: n, heartbeat: heartbeatInterval, minLifetime: minWatchLifetime, byQuery: make(map[listQuery]*feed)}
	all.beat.Store(&beat{next: make(chan struct{})})
	return all
}

// join returns the feed for scan. The caller must call leave.
func (all *feeds) join(scan engine.Range) *feed {
	q := listQuery{prefix: string(scan.Prefix), limit: scan.Limit, keysOnly: scan.KeysOnly}
	all.mu.Lock()
	defer all.mu.Unlock()

	f := all.byQuery[q]
	if f == nil {
		scan = engine.Range{Prefix: bytes.Clone(scan.Prefix), Limit: scan.Limit, KeysOnly: scan.KeysOnly}
		f = &feed{query: q, scan: scan, cluster: all.node.Group.Cluster()}
		all.byQuery[q] = f
	}
	f.watches.Add(1)
	all.watches.Add(1)

	if !all.isBeating {
		all.isBeating = true
		go all.keepConfirming(all.heartbeat, all.node.Group.Changed(all.node.Group.Report().Epoch))
	}
	return f
}

func (all *feeds) leave(f *feed) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.watches.Add(-1)
	if f.watches.Add(-1) == 0 {
		delete(all.byQuery, f.query)
	}
}

// keepConfirming asks the leader to confirm the state for as long as there are watches. Like a long poll,
// it does so at an interval and whenever the node's role or leader changes.
func (all *feeds) keepConfirming(interval time.Duration, roleChanged <-chan struct{}) {
	for due := time.Now().Add(interval); ; {
		select {
		case <-time.After(time.Until(due)):
		case <-roleChanged:
		case <-all.node.Context().Done():
			return
		}
		if all.stopIfUnwatched() {
			return
		}

		asked := time.Now()
		c := confirm(context.Background(), all.node, engine.ReadOptions{Level: engine.Linearizable})
		due, roleChanged = asked.Add(interval), c.roleChanged
		if c.err != nil {
			due = time.Now().Add(heartbeatRetryDelay)
		}

		// That error comes without waiting for an election, which a watch must outlast.
		if !errors.Is(c.err, consensus.ErrLeaderUnreachable) {
			old := all.beat.Swap(&beat{asked: asked, err: c.err, next: make(chan struct{})})
			close(old.next)
		}
	}
}

func (all *feeds) stopIfUnwatched() bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.isBeating = len(all.byQuery) > 0
	return !all.isBeating
}

// A feed lets the watches with the same query share their rounds, so that a change is encoded once.
type feed struct {
	query   listQuery
	scan    engine.Range
	cluster string
	watches atomic.Int64

	mu     sync.Mutex
	rounds map[progress]*round // by where they start; all of them were read from the same keys
	latest kv.Summary          // of those keys
}

// progress describes a client's copy.
type progress struct {
	since        kv.Position
	seen         kv.Summary // only meaningful if isConsistent
	isConsistent bool       // this watch has made the copy match a state
}

// key returns a value that is the same for copies that can take the same round. Two states with the same
// summary have the same keys, whatever their positions.
func (p progress) key() progress {
	if p.isConsistent {
		return progress{seen: p.seen, isConsistent: true}
	}
	return progress{since: p.since}
}

func (f *feed) positionText(p kv.Position) string { return p.Text(f.cluster, f.query.prefix) }

// minInterval returns the least time between the starts of a watch's rounds.
func (f *feed) minInterval() time.Duration {
	return max(protocol.WatchPause(f.watches.Load()), minPause)
}

// nextRound returns the round that takes w to a state that has the summary now or has reached index. It
// returns nil if there is no memory. The caller must release the round.
func (f *feed) nextRound(w *watch, now kv.Summary, index uint64) *round {
	if f.watches.Load() == 1 {
		return w.readRound()
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if r := f.rounds[w.at.key()]; r != nil && (r.to.seen == now || r.index >= index) {
		return r.retain()
	}

	r := w.readRound()
	if r == nil {
		return nil
	}

	if f.rounds == nil {
		f.rounds = make(map[progress]*round)
		time.AfterFunc(shareTime, f.stopSharing)
	}
	if r.to.seen != f.latest {
		f.dropRounds()
		f.latest = r.to.seen
	}
	if old := f.rounds[w.at.key()]; old != nil {
		old.release()
	}
	f.rounds[w.at.key()] = r.retain()
	return r
}

func (f *feed) stopSharing() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dropRounds()
	f.rounds = nil
}

// dropRounds requires f.mu. The watches that are still sending a round keep it.
func (f *feed) dropRounds() {
	for _, r := range f.rounds {
		r.release()
	}
	clear(f.rounds)
}
