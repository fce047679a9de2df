package transport

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// A lossTracker detects peers that receive this leader's heartbeats but not its entries. An append
// or snapshot counts as lost if its connection breaks or the port closes it as stalled (see
// peer/stall.go), but not if it is merely slow. The zero value is ready to use.
type lossTracker struct {
	mu     sync.Mutex
	byPeer map[raft.ServerID]lossStreak
}

// A lossStreak is a run of consecutive lost appends and snapshots. It is reset if a heartbeat fails
// or shows that the peer is replaying its log.
type lossStreak struct {
	term      uint64
	firstSent time.Time
	blockedAt time.Time // time of the first loss after the streak reached the limit, or zero
}

// record notes the result of an append or snapshot. A peer is considered blocked once every request
// has been lost for the duration of limit. An explicit rejection resets the streak, since the peer
// would reject any other leader too.
func (l *lossTracker) record(peer raft.ServerID, term uint64, sent time.Time, err error, limit time.Duration) {
	if err == nil || isRejection(err) {
		l.reset(peer)
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	streak := l.byPeer[peer]
	if streak.term != term {
		streak = lossStreak{term: term, firstSent: sent}
	}
	if sent.Before(streak.firstSent) { // pipelined requests can fail out of order
		streak.firstSent = sent
	}
	if streak.blockedAt.IsZero() && time.Since(streak.firstSent) >= limit {
		streak.blockedAt = clock.Now()
	}

	if l.byPeer == nil {
		l.byPeer = make(map[raft.ServerID]lossStreak)
	}
	l.byPeer[peer] = streak
}

// reset clears the peer's loss streak.
func (l *lossTracker) reset(peer raft.ServerID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.byPeer, peer)
}

// isBlocked reports whether peer has been blocked for longer than grace. The grace period allows
// for one more attempt: if the real problem is a stalled disk, the peer will reject that attempt
// explicitly.
func (l *lossTracker) isBlocked(peer raft.ServerID, term uint64, grace time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	streak := l.byPeer[peer]
	return streak.term == term && !streak.blockedAt.IsZero() && time.Since(streak.blockedAt) > grace
}

// rejectionPrefix distinguishes errors returned by a peer from network errors. We need a prefix
// because raft transmits errors as plain strings.
const rejectionPrefix = "the member refuses the message: "

// reject responds to rpc with an error.
func reject(rpc raft.RPC, cause error) {
	respondAfterBody(rpc, nil, fmt.Errorf(rejectionPrefix+"%w", cause))
}

// isRejection reports whether err was returned by the peer, which proves that the request arrived.
func isRejection(err error) bool { return strings.HasPrefix(err.Error(), rejectionPrefix) }
