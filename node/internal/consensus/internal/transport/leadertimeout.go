package transport

import (
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// Each append and each heartbeat announces a leader timeout: for that long after its arrival, the
// follower supports no election. The leader is primary for the same time after sending it, once a
// majority has responded. Both sides use one number, so the leader may change it with every message.
// The DESIGN.md of package election has the reasons.

const (
	// minLeaderTimeout is the leader timeout on a quiet network.
	minLeaderTimeout = 250 * time.Millisecond
	// maxAdaptiveTimeout is the longest heartbeat timeout that a leader shortens. An operator who sets
	// a longer one expects long pauses, and wants no election at the first one.
	maxAdaptiveTimeout = time.Second
	// delayFactor is the ratio of the leader timeout to the longest recent delay.
	delayFactor = 3
	// heartbeatsPerTimeout leaves half of the timeout for delays. With 3, an idle leader needed 60% more
	// CPU time than with raft's heartbeats alone.
	heartbeatsPerTimeout = 2
	// delayMemory is the shortest time for which a delay is remembered. The longest is twice that.
	delayMemory = time.Minute
	// largeAppendBytes is the size from which an append can delay a heartbeat by half of minLeaderTimeout
	// on a link of 1 Mbit/s.
	largeAppendBytes = 16_000
)

// recentMax is the largest of the values that were added recently. The zero value is ready for use.
type recentMax[T time.Duration | int] struct {
	period            int64 // counts delayMemory
	current, previous T
}

// add adds a value, and returns the largest one of this period and of the previous one. age is the time
// since the first period began.
func (m *recentMax[T]) add(value T, age time.Duration) T {
	switch period := int64(age / delayMemory); {
	case period == m.period+1:
		*m = recentMax[T]{period: period, previous: m.current}
	case period > m.period:
		*m = recentMax[T]{period: period}
	}
	m.current = max(m.current, value)
	return max(m.current, m.previous)
}

// delays has the recent delays from which a leader derives its timeouts. A delay of limit or more does
// not count, because no timeout would have covered it. This keeps an outage from slowing down later
// failovers.
type delays struct {
	limit time.Duration // the heartbeat timeout
	began time.Time     // of the first period of each recentMax

	mu    sync.Mutex
	own   recentMax[time.Duration] // pauses of this process
	links map[raft.ServerID]*link
}

// link is what this node has measured as the leader of a peer.
type link struct {
	roundTrips recentMax[time.Duration] // of heartbeats
	sizes      recentMax[int]           // of appends, in bytes
	term       uint64
	// upSince is when the peer first responded in this term, or after a failure. Messages that were sent
	// earlier have also waited for a connection, or for the peer to start or to write the term.
	upSince    time.Time
	isMeasured bool // a round trip has counted since then
}

// linkTo returns the link to a peer in a term. The caller holds the lock.
func (d *delays) linkTo(peer raft.ServerID, term uint64) *link {
	if d.links == nil {
		d.links = make(map[raft.ServerID]*link)
	}
	l := d.links[peer]
	if l == nil {
		l = new(link)
		d.links[peer] = l
	}
	if term > l.term {
		*l = link{roundTrips: l.roundTrips, sizes: l.sizes, term: term}
	}
	return l
}

// noteResult records the result of an append or a heartbeat. Only the round trips of heartbeats count,
// because appends also wait for the peer's disk.
func (d *delays) noteResult(peer raft.ServerID, req *raft.AppendEntriesRequest, sent time.Time, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := d.linkTo(peer, req.Term)
	took := time.Since(sent)
	switch {
	case err != nil || (isHeartbeat(req) && took >= d.limit):
		l.upSince = time.Time{}
		l.isMeasured = false
	case l.upSince.IsZero():
		l.upSince = clock.Now()
	case isHeartbeat(req) && !sent.Before(l.upSince):
		l.roundTrips.add(took, time.Since(d.began))
		l.isMeasured = true
	}
}

// longest returns the longest recent delay of this process or of the link to a peer.
func (d *delays) longest(peer raft.ServerID, term uint64) (delay time.Duration, isMeasured bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := d.linkTo(peer, term)
	age := time.Since(d.began)
	return max(d.own.add(0, age), l.roundTrips.add(0, age)), l.isMeasured
}

// isUnusual records the size of an append, and reports whether it is more than twice that of all recent ones.
func (d *delays) isUnusual(peer raft.ServerID, term uint64, bytes int) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	sizes := &d.linkTo(peer, term).sizes
	age := time.Since(d.began)
	usual := sizes.add(0, age)
	sizes.add(bytes, age)
	return bytes > 2*usual
}

// warnOfLargeAppend announces the heartbeat timeout before an unusually large append. On a slow link, heartbeats
// wait behind such an append, and the peer must not give up before their round trips have raised its timeout.
func (t *Transport) warnOfLargeAppend(peer raft.ServerID, req *raft.AppendEntriesRequest) {
	bytes := 0
	for _, e := range req.Entries {
		bytes += len(e.Data)
	}
	if bytes < largeAppendBytes || !t.delays.isUnusual(peer, req.Term, bytes) {
		return
	}
	if timeout, isMeasured := t.timeoutFor(peer, req.Term); !isMeasured || timeout == t.cfg.HeartbeatTimeout {
		return
	}
	heartbeat := &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term}
	extras{timeout: t.cfg.HeartbeatTimeout}.addTo(heartbeat)
	// A member's id is its address. After an error, the append goes ahead without the warning.
	_ = t.exchangeAnnounced(peer, raft.ServerAddress(peer), heartbeat, new(raft.AppendEntriesResponse))
}

// NotePause records that this process has not run for some time.
func (t *Transport) NotePause(pause time.Duration) {
	d := &t.delays
	d.mu.Lock()
	defer d.mu.Unlock()
	if pause < d.limit {
		d.own.add(pause, time.Since(d.began))
	}
}

// timeoutFor returns the leader timeout that the recent delays call for. A write to the disk counts while
// it lasts, because this node stops sending if that write reaches the disk timeout.
func (t *Transport) timeoutFor(peer raft.ServerID, term uint64) (timeout time.Duration, isMeasured bool) {
	delay, isMeasured := t.delays.longest(peer, term)
	if t.cfg.HeartbeatTimeout > maxAdaptiveTimeout {
		return t.cfg.HeartbeatTimeout, isMeasured
	}
	delay = max(delay, t.cfg.Gate.WritingFor())
	return min(max(delayFactor*delay, minLeaderTimeout), t.cfg.HeartbeatTimeout), isMeasured
}

// LeaderTimeout returns the present leader timeout. On a leader, that is the longest one of the voters that
// respond. On other nodes, it is the last one that a leader has announced. It is the heartbeat timeout if
// there is none.
func (t *Transport) LeaderTimeout() (longest time.Duration) {
	if r := t.cfg.Raft(); r.State() != raft.Leader {
		longest, _ = t.cfg.PeerProgress.Announced()
	} else {
		for _, s := range r.GetConfiguration().Configuration().Servers {
			if timeout, isMeasured := t.timeoutFor(s.ID, r.CurrentTerm()); isMeasured && s.Suffrage == raft.Voter {
				longest = max(longest, timeout)
			}
		}
	}
	if longest == 0 {
		return t.cfg.HeartbeatTimeout
	}
	return longest
}

// announce writes the leader timeout into a request. It is the heartbeat timeout until this leader has
// measured a round trip to the peer.
func (t *Transport) announce(peer raft.ServerID, req *raft.AppendEntriesRequest) {
	timeout, isMeasured := t.timeoutFor(peer, req.Term)
	if !isMeasured {
		timeout = t.cfg.HeartbeatTimeout
	}
	extras{timeout, extrasOf(req).previous}.addTo(req)
}

// announcedIn returns the leader timeout of a request, but at most the heartbeat timeout.
func (t *Transport) announcedIn(req *raft.AppendEntriesRequest) time.Duration {
	if timeout := extrasOf(req).timeout; timeout > 0 {
		return min(timeout, t.cfg.HeartbeatTimeout)
	}
	return t.cfg.HeartbeatTimeout
}

// startHeartbeats starts sendHeartbeats for a peer, unless it runs in the term of the request.
func (t *Transport) startHeartbeats(peer raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest) {
	key := leadership{peer, req.Term}
	if _, isRunning := t.heartbeating.LoadOrStore(key, true); isRunning {
		return
	}
	heartbeat := &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term}
	t.wg.Go(func() {
		defer t.heartbeating.Delete(key)
		t.sendHeartbeats(peer, addr, heartbeat)
	})
}

// sendHeartbeats sends a heartbeat whenever one is due, until this node no longer leads the peer.
func (t *Transport) sendHeartbeats(peer raft.ServerID, addr raft.ServerAddress, heartbeat *raft.AppendEntriesRequest) {
	for t.isLeaderOf(peer, heartbeat.Term) {
		pause := t.untilHeartbeat(peer, heartbeat.Term)
		if pause <= 0 {
			// The result is recorded, and raft's own messages handle its consequences.
			_ = retryStaleConn(func() error { return t.exchange(peer, addr, heartbeat, new(raft.AppendEntriesResponse)) })
			pause = max(t.untilHeartbeat(peer, heartbeat.Term), heartbeatRetryPause)
		}
		if !clock.Sleep(t.ctx, pause) {
			return
		}
	}
}

// untilHeartbeat returns the time until the next heartbeat is due, or until it must be asked again. A heartbeat
// is due after half of the timeout that the peer has acknowledged, which may be shorter than the next one.
// raft's own heartbeats are enough if that is the whole heartbeat timeout, or if the peer is away.
func (t *Transport) untilHeartbeat(peer raft.ServerID, term uint64) time.Duration {
	const askAgain = minLeaderTimeout / heartbeatsPerTimeout
	last := t.cfg.PeerProgress.ackOf(peer, term)
	silence := time.Since(last.sent)
	if silence >= t.cfg.HeartbeatTimeout || t.cfg.Gate.Check() != nil {
		return askAgain
	}
	if next, isMeasured := t.timeoutFor(peer, term); !isMeasured && next < t.cfg.HeartbeatTimeout {
		return 0 // the timeout can shrink as soon as a round trip has counted
	}
	acknowledged := last.waitsUntil.Sub(last.sent)
	if acknowledged >= t.cfg.HeartbeatTimeout {
		return askAgain
	}
	return acknowledged/heartbeatsPerTimeout - silence
}
