package election

import (
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Observe must be called at each change of raft's state or leader. It does not block.
func (e *Elections) Observe(o *raft.Observation) {
	e.Wake()
	state, isStateChange := o.Data.(raft.RaftState)
	if !isStateChange {
		return
	}
	previous := raft.RaftState(e.lastState.Swap(uint32(state)))
	if state == raft.Leader {
		e.electedAt.Store(new(clock.Now()))
	}
	if !e.cfg.Closing() {
		e.logRaftTimeout(previous, state)
	}
}

// ElectedAt returns when this node was last elected, or the zero time if it never was.
func (e *Elections) ElectedAt() time.Time { return *e.electedAt.Load() }

// logRaftTimeout logs a change of raft's state if one of raft's own timeouts has caused it. raft
// does not report the cause, so it is inferred from the length of the silence.
func (e *Elections) logRaftTimeout(from, to raft.RaftState) {
	timeout := e.timeouts.RaftTimeout(e.timeouts.Heartbeat)
	warn := func(message, cause string, lastHeard time.Time) {
		if silence := time.Since(lastHeard); silence >= timeout {
			e.cfg.Log.Warn(message,
				zap.Uint64("term", e.raft.CurrentTerm()),
				zap.Duration("late", e.TimerDelay()),
				zap.Duration("silence", silence),
				zap.String("cause", fmt.Sprintf("%s of %v", cause, timeout)))
		}
	}
	switch {
	case from == raft.Follower && to == raft.Candidate:
		if lastHeard := e.raft.LastContact(); !lastHeard.IsZero() && !e.mayStillWin() {
			warn("election called", "raft heard of no leader for its heartbeat timeout", lastHeard)
		}
	case from == raft.Leader && to == raft.Follower:
		lastHeard := clock.Later(e.lastQuorumContact(), e.ElectedAt())
		warn("leadership given up", "no majority has answered this leader for raft's lease timeout", lastHeard)
	}
}
