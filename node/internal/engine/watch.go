package engine

import (
	"cmp"
	"errors"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// reportTick is the maximum time between two updates of the role. Leases and timeouts expire without an event that would
// cause an update.
const reportTick = 100 * time.Millisecond

// watch keeps the role up to date until the node ends. It also writes a first command into the log for each term of this
// leader (kv.OpTermStart), and closes the connections of removed members.
func (c *core) watch() {
	tick := time.NewTicker(min(reportTick, c.cfg.HeartbeatTimeout/10))
	defer tick.Stop()
	var marking atomic.Bool  // such a command is being proposed; if it fails, the next round proposes another one
	var marked atomic.Uint64 // the last term whose first command is applied
	silent, members, out := false, silentMembers{}, outage{}
	for {
		term, leads := c.Raft.CurrentTerm(), c.Raft.State() == raft.Leader
		if leads && marked.Load() != term && marking.CompareAndSwap(false, true) {
			c.tasks.Go(func() {
				began := clock.Now()
				if err := c.proposer.ProposeTermStart(c.cfg.identityLimits(), c.cfg.WriteTimeout); err != nil {
					c.log.Debug("the first command of the new term failed", zap.Error(err))
				} else {
					marked.Store(term)
					c.reads.NoteFresh(began) // a majority stored the command, so there was no later leader at that time
					c.roster.CheckNow()
				}
				marking.Store(false)
				c.refreshRole()
			})
		}
		c.port.Recheck()
		c.logOutage(&out, c.role.Report())
		silent = c.watchDisk(silent)
		c.logSilentMembers(&members, term, leads)
		select {
		case <-c.ctx.Done():
			return
		case <-tick.C:
		case <-c.refresh:
		}
	}
}

// watchDisk logs when the disk begins to hang. While this node must not lead, watchDisk rejects the writes that wait for a
// place in the log. It reports whether that is the case; silent is its last result.
func (c *core) watchDisk(silent bool) bool {
	why := (*silence)(c).Check()
	if errors.Is(why, ErrDiskStuck) && !silent {
		c.log.Error("the disk hangs: this node stops sending heartbeats, so that another node can lead",
			zap.String("log", c.store.Path()), zap.Uint64("term", c.Raft.CurrentTerm()), zap.Error(why))
	}
	if why != nil {
		c.proposer.RejectWaiting(cmp.Or(c.role.OutOfService(), replica.NoLeader(why)))
	}
	return why != nil
}

// diskRecovered logs that a write to the disk has ended that took longer than Config.DiskTimeout.
func (c *core) diskRecovered(took time.Duration, write string) {
	c.log.Warn("the disk answers again", zap.String("write", write), zap.Duration("took", took))
	c.refreshRole()
}
