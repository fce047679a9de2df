package election

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// adjustRaftTimer keeps raft from giving up an election that is only slow. Only the goroutine of
// watchSilence calls it.
//
// After a pre-vote, raft starts its election timer before it writes its term and its vote. So the
// timeout grows with a slow disk.
//
// While votes are on their way, the timer is restarted. raft does that if its election timeout has
// changed, and looks at that only when its heartbeat timeout is lowered (Raft.ReloadConfig in v1.7.3).
func (e *Elections) adjustRaftTimer() {
	cfg := e.raft.ReloadableConfig()
	before := cfg.ElectionTimeout
	if e.raft.State() == raft.Candidate && e.mayStillWin() {
		e.timerRestarts++
	}
	cfg.ElectionTimeout = e.timeouts.RaftTimeout(e.timeouts.Election) + 2*e.cfg.DiskSlowness() + time.Duration(e.timerRestarts)
	if cfg.ElectionTimeout == before {
		return
	}
	var err error
	if e.raft.State() == raft.Candidate && cfg.ElectionTimeout > cfg.HeartbeatTimeout {
		raised := cfg
		raised.HeartbeatTimeout++
		err = e.raft.ReloadConfig(raised)
	}
	if err := errors.Join(err, e.raft.ReloadConfig(cfg)); err != nil {
		e.cfg.Log.Warn("raft's election timer cannot be adjusted", zap.Error(err))
	}
}
