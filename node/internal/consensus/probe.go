package consensus

import (
	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// Probe lets the simulator see what a node stores, sends and applies, so that it can check Raft's
// invariants. A Group calls each method once, WrapLog first, and uses the results in place of the
// arguments.
type Probe interface {
	// WrapLog is called when the log has been opened, and is not verified yet.
	WrapLog(*datadir.Dir, storage.LogDisk) storage.LogDisk
	// WrapRaft is called when the log and the snapshot have been loaded, right before raft starts.
	WrapRaft(*fsm.FSM, *transport.Transport) (raft.FSM, raft.Transport)
}

// probedLog returns the log that the store must use.
func (g *Group) probedLog(log storage.LogDisk) storage.LogDisk {
	if g.cfg.Probe == nil {
		return log
	}
	return g.cfg.Probe.WrapLog(g.dir, log)
}

// probedRaft returns the state machine and the transport that raft must use.
func (g *Group) probedRaft(p *parts) (raft.FSM, raft.Transport) {
	if g.cfg.Probe == nil {
		return g.fsm, p.transport
	}
	return g.cfg.Probe.WrapRaft(g.fsm, p.transport)
}
