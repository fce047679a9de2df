package consensus

import (
	"github.com/dengine/dengine/node/internal/consensus/internal/batch"
	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/forward"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/raftstate"
	"github.com/dengine/dengine/node/internal/consensus/internal/readindex"
	"github.com/dengine/dengine/node/internal/consensus/internal/reconfig"
	"github.com/dengine/dengine/node/internal/consensus/internal/role"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// components holds a running raft instance and everything that depends on it. startRaft creates all
// of the components before publishing them atomically in Group.running. See
// docs/internals/consensus.md for how they fit together.
type components struct {
	// Raft itself.
	raft      *raft.Raft
	replica   *raftstate.Replica   // the other components' view of raft and the state machine
	store     *storage.Store       // stores the log and snapshots
	transport *transport.Transport // sends and receives Raft messages

	// Writes and reads.
	proposer  *batch.Proposer    // batches writes into log entries on the leader
	forwarder *forward.Forwarder // routes writes to the leader, which may be this node
	reads     *readindex.Reader  // determines the log index that a read must wait for

	// Leadership and membership.
	elections    *election.Elections    // handles failovers and leadership transfers
	reconfigurer *reconfig.Reconfigurer // adds, promotes and removes members

	// Callbacks for Group.port and Group.role, which are created before Raft starts.
	// Set by wireCallbacks.
	portHandlers   peer.Handlers
	roleComponents role.Components
}

// lateBound returns a getter for one of g's components. The getter returns nil until Raft is
// running. Components created before Raft starts use these getters, so they all gain access to it
// at the same moment.
func lateBound[T any](g *Group, get func(*components) *T) func() *T {
	return func() *T {
		if c := g.running.Load(); c != nil {
			return get(c)
		}
		return nil
	}
}

// runningRaft returns the raft instance, or nil if it has not started yet.
func (g *Group) runningRaft() *raft.Raft {
	if c := g.running.Load(); c != nil {
		return c.raft
	}
	return nil
}

// memberName returns the name of the given member, falling back to its id if Raft has not started
// yet.
func (g *Group) memberName(id raft.ServerID) string {
	c := g.running.Load()
	if c == nil {
		return string(id)
	}
	return c.replica.NameOf(id)
}

// createComponents fills in the components that depend on a running raft. The proposer starts
// immediately, but the other background loops are started later by joinAndMonitor.
func (g *Group) createComponents(c *components) {
	timeouts := g.cfg.electionTimeouts()

	// Writes reach the leader through the forwarder and enter its log through the proposer.
	c.proposer = batch.New(c.raft, batch.Config{
		MustHoldWrites: c.mustHoldWrites,
		RefusesWrites:  g.refusesWrites,
		AwaitWrites:    c.store.AwaitWrites,
		CheckFormat: func(format uint64) error {
			// We can't use a method value here because c.reconfigurer is still nil.
			return c.reconfigurer.CheckFormat(format)
		},
		MaxBytes: g.cfg.MaxEntryBytes,
		Log:      g.log.Named("proposer"),
	})
	c.forwarder = forward.New(forward.Config{
		Replica:          c.replica,
		Port:             g.port,
		Transport:        c.transport,
		Tasks:            &g.tasks,
		Ctx:              g.ctx,
		Propose:          g.proposeOne,
		FaultBlindResend: faultBlindResend(),
		Standing:         g.standing,
	})

	c.reads = readindex.New(readindex.Config{
		Replica:        c.replica,
		Transport:      c.transport,
		Port:           g.port,
		Tasks:          &g.tasks,
		Ctx:            g.ctx,
		Timeout:        g.cfg.ReadTimeout,
		RequestTimeout: g.cfg.HeartbeatTimeout,
		CommitTimeout:  g.cfg.CommitTimeout,
		PeerProgress:   g.peerProgress,
		OnCaughtUp:     g.wakeMonitor,
	})

	c.elections = election.New(election.Config{
		Replica:      c.replica,
		Timeouts:     timeouts,
		Transport:    c.transport,
		Port:         g.port,
		Tasks:        &g.tasks,
		Standing:     g.standing,
		OnLeaderPoll: g.wakeMonitor,
		Logger:       g.log,
		PeerProgress: g.peerProgress,
		IsWriting:    c.store.Disk.IsWriting,
		LowOnSpace:   c.store.LowOnSpace,
		DiskStall:    c.store.Disk.LongestStall,
		HasCaughtUp:  c.reads.Freshness.HasCaughtUp,
	})

	// This comes last because membership changes need both the proposer and elections.
	c.reconfigurer = reconfig.New(reconfig.Config{
		Replica:          c.replica,
		Timeouts:         timeouts,
		Joiner:           g.joiner,
		Port:             g.port,
		PeerProgress:     g.peerProgress,
		Elections:        c.elections,
		Proposer:         c.proposer,
		OldLeaseEnd:      c.transport.OldLeaseEnd,
		PermanentLearner: g.cfg.Learner,
		WriteTimeout:     g.cfg.WriteTimeout,
		Standing:         g.standing,
		Role:             g.role,
		Logger:           g.log,
		MemoryBytes:      g.cfg.MemoryBytes,
		MaxDataBytes:     uint64(g.cfg.MaxDataBytes),
	})
}

// wireCallbacks sets up the callbacks that the Raft port and the role reporter use to reach the
// components.
func (c *components) wireCallbacks(g *Group) {
	// The port dispatches requests from other members to these handlers.
	handlers := c.reconfigurer.Handlers()
	handlers[election.SupportRPC.Name] = election.SupportRPC.HandledBy(c.elections.HandleSupport)
	handlers[election.StoppingRPC.Name] = election.StoppingRPC.HandledBy(c.elections.HandleStopping)
	handlers[election.ConnectedRPC.Name] = election.ConnectedRPC.HandledBy(c.elections.HandleConnected)
	c.portHandlers = peer.Handlers{
		RPCs: handlers,
		ReadIndex: map[byte]func(string) peer.ReadIndexResponse{
			peer.StreamTerm:  c.reads.HandleTermRequest,
			peer.StreamIndex: c.reads.HandleIndexRequest,
		},
		Forward:         c.forwarder.Serve,
		OnRaftStreamEnd: c.elections.Wake,
	}

	// The role reporter uses these to work out whether the node is ready.
	c.roleComponents = role.Components{
		Replica:              c.replica,
		HasCaughtUp:          c.reads.Freshness.HasCaughtUp,
		CheckLeaderReachable: c.reads.CheckLeaderReachable,
		IsCutOff:             c.reads.IsCutOff,
		SlowestWrite:         c.store.Disk.SlowestInTerm,
		LastStored:           c.store.LastIndex,
		Transferring:         c.transport.IsTransferring,
		OldLeaseEnd:          c.transport.OldLeaseEnd,
		ElectionRequestedAt:  c.elections.PolledAt,
		IncomingSnapshot:     c.transport.IncomingSnapshot.Load,
		OnRoleChange:         c.elections.Wake,
	}
}
