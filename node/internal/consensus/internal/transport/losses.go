package transport

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// losses finds the peers that this leader's entries do not reach, although its heartbeats do. An
// append or a snapshot is lost if its connection breaks, or if the port closes it because nothing
// moves any more (peer/stall.go). One that is only slow is not lost. The zero value is ready for use.
type losses struct {
	mu     sync.Mutex
	byPeer map[raft.ServerID]loss
}

// loss is a series of lost appends and snapshots, during which no heartbeat has failed or found the
// peer replaying its log.
type loss struct {
	term      uint64
	firstSent time.Time
	blockedAt time.Time // of the first loss after the series had lasted for the limit; may be zero
}

// note records the result of an append or a snapshot. The peer is blocked once all of them have been
// lost for limit. A refusal ends the series, because the peer would refuse another leader too.
func (l *losses) note(peer raft.ServerID, term uint64, sent time.Time, err error, limit time.Duration) {
	if err == nil || isRefusal(err) {
		l.forget(peer)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	series := l.byPeer[peer]
	if series.term != term {
		series = loss{term: term, firstSent: sent}
	}
	if sent.Before(series.firstSent) { // the requests of a pipeline fail in any order
		series.firstSent = sent
	}
	if series.blockedAt.IsZero() && time.Since(series.firstSent) >= limit {
		series.blockedAt = clock.Now()
	}
	if l.byPeer == nil {
		l.byPeer = make(map[raft.ServerID]loss)
	}
	l.byPeer[peer] = series
}

// forget ends the series of a peer.
func (l *losses) forget(peer raft.ServerID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.byPeer, peer)
}

// isBlocked reports whether a peer has been blocked for longer than grace. That time is for one more
// attempt, which a peer refuses if it has left the last one unanswered because its disk is stalled.
func (l *losses) isBlocked(peer raft.ServerID, term uint64, grace time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	series := l.byPeer[peer]
	return series.term == term && !series.blockedAt.IsZero() && time.Since(series.blockedAt) > grace
}

// refusalPrefix marks the errors with which a node responds. raft transmits only their text.
const refusalPrefix = "the member refuses the message: "

// refuse responds to an RPC with an error.
func refuse(rpc raft.RPC, cause error) {
	respondAfterBody(rpc, nil, fmt.Errorf(refusalPrefix+"%w", cause))
}

// isRefusal reports whether the peer has sent the error, and so has received the request.
func isRefusal(err error) bool { return strings.HasPrefix(err.Error(), refusalPrefix) }
