package election

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// If a leader hangs or is cut off, its connections stay open. Its followers suspect it after a heartbeat timeout of silence.
// A node that knows no leader, for example because it has just started, only waits long enough for the first heartbeat of a
// leader that may exist.
//
// Silence is counted in ticks of this process, not by the clock. On a busy machine, the kernel may not schedule any node for
// hundreds of milliseconds. By the clock, each node would then find that all others were silent.

const (
	silenceTicks  = 20 // a heartbeat timeout, for a node that follows a leader
	noLeaderTicks = 6  // for a node that has lost its leader: another voter may be winning an election
	startTicks    = 2  // for a node that has heard of no leader since it started: a leader tries to reach it every 50 ms
)

// watchSilence suspects the leader if it is silent, or if raft names none, until ctx ends.
func (e *Elections) watchSilence(ctx context.Context) {
	tick := time.NewTicker(e.Heartbeat / silenceTicks)
	defer tick.Stop()
	var leader raft.ServerID // the last one that raft has named
	var heard time.Time
	for quiet := 0; ; {
		select {
		case <-tick.C: // the ticker drops ticks while this process is not scheduled
		case <-ctx.Done():
			return
		}
		at := clock.Now() // before lastHeard: a heartbeat after this moment ends the suspicion
		e.late.tick(at)
		named, last, votes := e.lastHeard()
		if !votes || !last.Equal(heard) || named != "" && named != leader {
			leader, heard, quiet = named, last, 0
			continue
		}
		quiet++
		switch {
		case !e.CrashDetection:
		case named == "" && (quiet >= noLeaderTicks || quiet >= startTicks && heard.IsZero()):
			e.suspect(e.suspicionOf("", at, nil))
		case named != "" && quiet >= silenceTicks:
			cause := fmt.Errorf("nothing was heard of a leader for the heartbeat timeout of %v", e.Heartbeat)
			if named == e.Self {
				cause = fmt.Errorf("no majority has answered this leader for the heartbeat timeout of %v", e.Heartbeat)
			}
			s := e.suspicionOf(named, at, cause)
			s.heard = heard
			e.suspect(s)
		}
	}
}

// lateness measures how late the kernel schedules this process. If this process was late, the others may not have been silent.
type lateness struct {
	every time.Duration // between two ticks of a process that is on time

	mu      sync.Mutex
	last    time.Time     // of the last tick
	longest time.Duration // the longest delay of a tick in the last minute
	at      time.Time     // of that tick
}

func (l *lateness) tick(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if by := l.delay(now); by >= l.longest || now.Sub(l.at) > time.Minute {
		l.longest, l.at = by, now
	}
	l.last = now
}

// delay returns how late the next tick is. The caller holds the lock.
func (l *lateness) delay(now time.Time) time.Duration {
	if l.last.IsZero() {
		return 0
	}
	return max(0, now.Sub(l.last)-l.every)
}

// TimerDelay returns the longest delay of this process's timers in the last minute. The process was stopped or not scheduled then.
func (e *Elections) TimerDelay() time.Duration { return e.late.lately(clock.Now()) }

func (l *lateness) lately(now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.at) > time.Minute {
		return l.delay(now)
	}
	return max(l.longest, l.delay(now))
}

// ElectedAt returns when this node was elected last, or the zero time if it never was.
func (e *Elections) ElectedAt() time.Time {
	if won := e.won.Load(); won != nil {
		return *won
	}
	return time.Time{}
}

// noteStateChange records when this node was elected. If one of raft's own timeouts is the cause, it also logs an election that raft
// calls, or the end of this node's leadership.
func (e *Elections) noteStateChange(now raft.RaftState) {
	before := raft.RaftState(e.state.Swap(uint32(now)))
	if now == raft.Leader {
		won := clock.Now()
		e.won.Store(&won)
	}
	if e.Closing() {
		return
	}
	log := e.Log.With(zap.Uint64("term", e.Raft.CurrentTerm()), zap.Duration("late", e.TimerDelay()))
	heard, patience := e.Raft.LastContact(), e.RaftTimeout(e.Heartbeat)
	switch silence := time.Since(heard); {
	case before == raft.Follower && now == raft.Candidate && silence >= patience && !heard.IsZero() && !e.isCandidate():
		log.Warn("election called", zap.Duration("silence", silence),
			zap.String("cause", fmt.Sprintf("raft heard of no leader for its heartbeat timeout of %v", patience)))
	case before == raft.Leader && now == raft.Follower:
		sent := e.Contact.QuorumSent(e.Voters(), e.Self, e.Raft.CurrentTerm(), clock.Now())
		if silence := time.Since(later(sent, e.ElectedAt())); silence >= patience {
			log.Warn("leadership given up", zap.Duration("silence", silence),
				zap.String("cause", fmt.Sprintf("no majority has answered this leader for raft's lease timeout of %v", patience)))
		}
	}
}
