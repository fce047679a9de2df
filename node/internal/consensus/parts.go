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

// parts is a running Raft, with the parts that use it. startRaft makes them all, and then publishes
// them in Group.running.
type parts struct {
	raft      *raft.Raft
	replica   *replica.Replica     // raft and fsm as the other parts use them
	store     *storage.Store       // the log and the snapshots
	transport *transport.Transport // carries Raft's messages
	proposer  *batch.Proposer      // appends writes to the log of this leader
	forwarder *forward.Forwarder   // brings writes to the leader, which may be this node
	reads     *readindex.Reader    // finds the log index that a read must wait for
	elections *election.Elections  // replaces a crashed leader, and transfers leadership
	roster    *roster.Roster       // changes the members

	forPort peer.Handlers // respond to the requests of other members
	forRole role.Parts
}

// onceRunning returns a function that returns one of the parts, or nil until Raft runs. The parts that
// are created before Raft get such functions, so they all begin to use Raft at the same moment.
func onceRunning[T any](g *Group, get func(*parts) *T) func() *T {
	return func() *T {
		if p := g.running.Load(); p != nil {
			return get(p)
		}
		return nil
	}
}

// runningRaft returns raft, or nil until it runs.
func (g *Group) runningRaft() *raft.Raft {
	if p := g.running.Load(); p != nil {
		return p.raft
	}
	return nil
}

// memberName returns the name of the member with this id, or the id if Raft does not run yet.
func (g *Group) memberName(id raft.ServerID) string {
	p := g.running.Load()
	if p == nil {
		return string(id)
	}
	return p.replica.NameOf(id)
}

// createParts creates the parts that use a running Raft. joinAndMonitor starts their goroutines.
func (g *Group) createParts(p *parts) {
	timeouts := g.cfg.electionTimeouts()
	p.proposer = batch.New(p.raft, batch.Config{
		MustHoldWrites: p.store.MustHoldWrites,
		CheckFormat: func(format uint64) error {
			return p.roster.CheckFormat(format) // no method value: the roster does not exist yet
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

// connect lists what the port and the role reporter need from the parts.
func (p *parts) connect() {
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
