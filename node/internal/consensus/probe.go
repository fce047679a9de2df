package consensus

import (
	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// A Probe lets the simulator check Raft's invariants by observing what a node stores, sends and
// applies. The Group calls each method once, starting with WrapLog, and uses the returned wrappers
// in place of the originals.
type Probe interface {
	// WrapLog is called after the log is opened but before it is verified.
	WrapLog(*datadir.Dir, storage.LogDisk) storage.LogDisk
	// WrapRaft is called after the log and snapshot are loaded, just before raft starts.
	WrapRaft(*fsm.FSM, *transport.Transport) (raft.FSM, raft.Transport)
}

// probedLog wraps log with the Probe, if there is one.
func (g *Group) probedLog(log storage.LogDisk) storage.LogDisk {
	if g.cfg.Probe == nil {
		return log
	}
	return g.cfg.Probe.WrapLog(g.dir, log)
}

// probedRaft returns raft's state machine and transport, wrapped with the Probe if there is one.
func (g *Group) probedRaft(c *components) (raft.FSM, raft.Transport) {
	if g.cfg.Probe == nil {
		return g.fsm, c.transport
	}
	return g.cfg.Probe.WrapRaft(g.fsm, c.transport)
}
