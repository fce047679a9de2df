package election

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// restartRaftTimer keeps raft from giving up an election whose votes are on their way. raft restarts its
// timer if its election timeout has changed, and looks at that only when its heartbeat timeout is lowered
// (Raft.ReloadConfig in v1.7.3). Only the goroutine of watchSilence calls restartRaftTimer.
//
// The timer cannot simply be very long: DESIGN.md says what else it ends.
func (e *Elections) restartRaftTimer() {
	if e.raft.State() != raft.Candidate || !e.mayStillWin() {
		return
	}
	e.timerRestarts++
	cfg := e.raft.ReloadableConfig()
	cfg.ElectionTimeout = e.timeouts.RaftTimeout(e.timeouts.Election) + time.Duration(e.timerRestarts)
	raised := cfg
	raised.HeartbeatTimeout++
	if err := errors.Join(e.raft.ReloadConfig(raised), e.raft.ReloadConfig(cfg)); err != nil {
		e.cfg.Log.Warn("failed to restart raft's election timer", zap.Error(err))
	}
}
