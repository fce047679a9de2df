package election

import (
	"errors"
	"sync/atomic"
)

// backlogTicks is how long a committed entry may wait to be applied before the node counts as
// lagging. It is half a heartbeat timeout.
const backlogTicks = silenceTicks / 2

// A backlogMeter detects that the state machine has fallen far behind the log. It measures the
// backlog's age rather than its length, because every busy follower is a few entries behind, and
// one entry may take microseconds or seconds to apply.
type backlogMeter struct {
	lagging atomic.Bool

	commits [backlogTicks]uint64 // ring buffer of the commit index at each recent tick
	oldest  int                  // position in commits
}

// tick records the node's progress. It must be called from a single goroutine.
func (m *backlogMeter) tick(commit, applied uint64) {
	m.lagging.Store(applied < m.commits[m.oldest])
	m.commits[m.oldest] = commit
	m.oldest = (m.oldest + 1) % backlogTicks
}

// measureBacklog updates the backlog meter, unless this voter is taking part in an election. If its
// rank changed between two polls, two voters could both rank first and split the vote.
func (e *Elections) measureBacklog() {
	if s, _ := e.currentSuspicion(); s != nil {
		return
	}
	e.backlog.tick(e.raft.CommitIndex(), e.replica.FSM.Index.Load())
}

// checkCaughtUp returns an error if electing this node would keep writes waiting while it applies
// its log.
func (e *Elections) checkCaughtUp() error {
	if !e.cfg.HasCaughtUp() {
		return errors.New("it has not caught up since it started")
	}
	if e.backlog.lagging.Load() {
		return errors.New("it is still applying a backlog of entries")
	}
	return nil
}
