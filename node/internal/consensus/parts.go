package consensus

import (
	"github.com/dengine/dengine/node/internal/consensus/internal/batch"
	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/forward"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/readindex"
	"github.com/dengine/dengine/node/internal/consensus/internal/replica"
	"github.com/dengine/dengine/node/internal/consensus/internal/role"
	"github.com/dengine/dengine/node/internal/consensus/internal/roster"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// components holds a running raft instance and everything that depends on it. startRaft creates all
// of the components before publishing them atomically in Group.running. See DESIGN.md for how they
// fit together.
type parts struct {
	// Raft itself.
	raft      *raft.Raft
	replica   *replica.Replica     // the other components' view of raft and the state machine
	store     *storage.Store       // stores the log and snapshots
	transport *transport.Transport // sends and receives Raft messages

	// Writes and reads.
	proposer  *batch.Proposer    // batches writes into log entries on the leader
	forwarder *forward.Forwarder // routes writes to the leader, which may be this node
	reads     *readindex.Reader  // determines the log index that a read must wait for

	// Leadership and membership.
	elections *election.Elections // handles failovers and leadership transfers
	roster    *roster.Roster      // adds, promotes and removes members

	// Callbacks for Group.port and Group.role, which are created before Raft starts.
	// Set by wireCallbacks.
	forPort peer.Handlers
	forRole role.Parts
}

// lateBound returns a getter for one of g's components. The getter returns nil until Raft is
// running. Anything that is created before Raft starts uses such getters, so it all gains access to
// Raft at the same moment.
func onceRunning[T any](g *Group, get func(*parts) *T) func() *T {
	return func() *T {
		if p := g.running.Load(); p != nil {
			return get(p)
		}
		return nil
	}
}

// runningRaft returns the raft instance, or nil if it has not started yet.
func (g *Group) runningRaft() *raft.Raft {
	if p := g.running.Load(); p != nil {
		return p.raft
	}
	return nil
}

// memberName returns the name of the given member, falling back to its id if Raft has not started
// yet.
func (g *Group) memberName(id raft.ServerID) string {
	p := g.running.Load()
	if p == nil {
		return string(id)
	}
	return p.replica.NameOf(id)
}

// createComponents fills in the components that depend on a running raft. Their background loops
// are started later, by joinAndMonitor.
func (g *Group) createParts(p *parts) {
	timeouts := g.cfg.electionTimeouts()

	// Writes reach the leader through the forwarder and enter its log through the proposer.
	p.proposer = batch.New(p.raft, batch.Config{
		MustHoldWrites: p.store.MustHoldWrites,
		CheckFormat: func(format uint64) error {
			// We can't use a method value here because c.roster is still nil.
			return p.roster.CheckFormat(format)
		},
		MaxBytes: g.cfg.MaxEntryBytes,
		Log:      g.log.Named("proposer"),
	})
	p.forwarder = forward.New(forward.Config{
		Replica:          p.replica,
		Port:             g.port,
		Transport:        p.transport,
		Tasks:            &g.tasks,
		Ctx:              g.ctx,
		Propose:          g.proposeOne,
		FaultBlindResend: faultBlindResend(),
		CheckWritable:    func() error { return g.Check(Writable) },
	})

	p.reads = readindex.New(readindex.Config{
		Replica:        p.replica,
		Transport:      p.transport,
		Port:           g.port,
		Tasks:          &g.tasks,
		Ctx:            g.ctx,
		Timeout:        g.cfg.ReadTimeout,
		RequestTimeout: g.cfg.HeartbeatTimeout,
		CommitTimeout:  g.cfg.CommitTimeout,
		PeerProgress:   g.peerProgress,
		OnCaughtUp:     g.wakeMonitor,
	})

	p.elections = election.New(election.Config{
		Replica:      p.replica,
		Timeouts:     timeouts,
		Transport:    p.transport,
		Port:         g.port,
		Tasks:        &g.tasks,
		Closing:      g.isDraining.Load,
		OnAsk:        g.wakeMonitor,
		Log:          g.log,
		PeerProgress: g.peerProgress,
		CheckFitness: raftGate{g, p}.Check,
		IsWriting:    p.store.Disk.IsWriting,
		DiskStall:    p.store.Disk.LongestStall,
		HasCaughtUp:  p.reads.Freshness.HasCaughtUp,
	})

	// This comes last because membership changes need both the proposer and elections.
	p.roster = roster.New(roster.Config{
		Replica:      p.replica,
		Timeouts:     timeouts,
		Joiner:       g.joiner,
		Port:         g.port,
		PeerProgress: g.peerProgress,
		Elections:    p.elections,
		Proposer:     p.proposer,
		StaysLearner: g.cfg.Learner,
		WriteTimeout: g.cfg.WriteTimeout,
		Role:         g.role,
		Log:          g.log,
		MemoryBytes:  g.cfg.MemoryBytes,
		MaxDataBytes: uint64(g.cfg.MaxDataBytes),
	})
}

// wireCallbacks sets up the callbacks that the Raft port and the role reporter use to reach the
// components.
func (p *parts) connect() {
	// The port dispatches requests from other members to these handlers.
	handlers := p.roster.Handlers()
	handlers[election.SupportRPC.Name] = election.SupportRPC.HandledBy(p.elections.HandleSupport)
	handlers[election.StoppingRPC.Name] = election.StoppingRPC.HandledBy(p.elections.HandleStopping)
	handlers[election.ConnectedRPC.Name] = election.ConnectedRPC.HandledBy(p.elections.HandleConnected)
	p.forPort = peer.Handlers{
		RPCs: handlers,
		ReadIndex: map[byte]func(string) peer.ReadIndexResponse{
			peer.StreamTerm:  p.reads.HandleTermRequest,
			peer.StreamIndex: p.reads.HandleIndexRequest,
		},
		Forward:         p.forwarder.Serve,
		OnRaftStreamEnd: p.elections.Wake,
	}

	// The role reporter uses these to work out whether the node is ready.
	p.forRole = role.Parts{
		Replica:           p.replica,
		HasCaughtUp:       p.reads.Freshness.HasCaughtUp,
		LeaderUnreachable: p.reads.LeaderUnreachable,
		CheckFitness:      p.checkFitness,
		SlowestWrite:      p.store.Disk.SlowestInTerm,
		IsHandingOver:     p.transport.IsHandingOver,
		AskedForElection:  p.elections.AskedAt,
		IncomingSnapshot:  p.transport.IncomingSnapshot.Load,
		OnRoleChange:      p.elections.Wake,
	}
}
