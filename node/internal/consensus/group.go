package consensus

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/role"
	"github.com/dengine/dengine/node/internal/consensus/internal/roster"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Group is this node's part in a Raft group: its data directory, its Raft port, the log and the
// replicated state. New and Start start it, and Close stops it. All methods can be called from any
// goroutine, at any time between New and Close. The comment of the package shows how they combine.
type Group struct {
	cfg      Config
	security *access.Security // certificates and tokens
	log      *zap.Logger

	// These parts work without Raft, so a node reports its status while it looks for its cluster or
	// loads its log.
	dir          *datadir.Dir            // the data directory, with the identity of this node
	fsm          *fsm.FSM                // the state machine
	port         *peer.Port              // the Raft port, and the connections to other nodes
	peerProgress *transport.PeerProgress // when this node last heard from each of the others
	joiner       *roster.Joiner          // bootstraps a cluster, or joins one
	role         *role.Reporter          // reports whether this node leads, and whether it is ready

	running     atomic.Pointer[parts] // nil until Raft runs; it never changes afterwards
	raftStarted chan struct{}         // closed once running is set

	fence         atomic.Pointer[fence] // nil unless this node's cluster has a successor
	fenceChecks   atomic.Int32          // reports of a successor that noteSuccessor is checking
	monitorWakeup chan struct{}         // see wakeMonitor
	unreachable   unreachableCache      // the cache of Unreachable

	// ctx is cancelled when the node fails or is drained. Its cause is the failure, or ErrClosed.
	ctx        context.Context
	cancel     context.CancelCauseFunc
	tasks      syncs.WaitGroup // the goroutines of all parts; Close waits for them
	isDraining atomic.Bool     // Drain has begun, so the node takes no leadership
	isReadOnly atomic.Bool     // Drain has gone on, and the node refuses writes
	starting   sync.Mutex      // held by Start, so that Close also closes what Start is opening
	refuseOnce sync.Once       // see refuse
	drainOnce  sync.Once
	closeOnce  sync.Once
	closeErr   error // what Close returned
}

// New opens the data directory and the Raft port. cfg must be valid, and have MemoryBytes. Until Start
// has loaded the log, which can take a minute, the Group reports its status, and refuses reads and
// writes with ErrStarting. The owner must call Close.
func New(cfg Config, security *access.Security, log *zap.Logger) (*Group, error) {
	g := &Group{
		cfg:           cfg.WithDefaults(),
		security:      security,
		log:           log,
		peerProgress:  transport.NewPeerProgress(),
		raftStarted:   make(chan struct{}),
		monitorWakeup: make(chan struct{}, 1),
	}
	g.ctx, g.cancel = context.WithCancelCause(context.Background())
	g.fsm = fsm.New(g.Fail)
	for _, step := range []func() error{g.openDir, g.loadFence, g.openPort} {
		if err := step(); err != nil {
			return nil, errors.Join(err, g.Close())
		}
	}
	return g, nil
}

// openDir opens the data directory, and checks that the disk has room for a log entry. A node that
// has a log needs less for now: loadLog compacts the log, and then checks again.
func (g *Group) openDir() (err error) {
	g.dir, err = datadir.Open(g.cfg.DataDir, g.cfg.ID, string(g.cfg.LogStore))
	if err != nil {
		return err
	}
	own := g.dir.Identity()
	g.cfg.LogStore = LogStore(own.LogStore)
	if own.Joined { // the node has run Raft with this directory before
		return g.dir.CheckFreeSpace(disk.MinFreeBytes)
	}
	return g.dir.CheckFreeSpace(g.cfg.entryDiskBytes())
}

// openPort opens the Raft port, and makes the parts that work without Raft. The port accepts
// connections from Start on.
func (g *Group) openPort() error {
	incarnation := datadir.RandomID()[:12] // identifies this start of the process
	incarnations, err := peer.OpenIncarnations(g.dir.File(peer.IncarnationsFile), incarnation)
	if err != nil {
		return err
	}
	self, _ := g.cfg.Member(g.cfg.ID)
	input.WarnIfUnreachable(g.log, "raft-listen", g.cfg.RaftListen, self.Raft)
	initialMembers := attributes(g.cfg.InitialCluster)
	reported := initialMembers // until Raft runs, reports list these nodes as the members
	if slices.Contains(g.cfg.FutureMembers, self) {
		reported = append(attributes(g.cfg.InitialCluster), self.attributes())
	}
	g.role = role.New(role.Config{
		Name:             g.cfg.ID,
		Incarnation:      incarnation,
		Dir:              g.dir,
		ListedNodes:      reported,
		PeerProgress:     g.peerProgress,
		HeartbeatTimeout: g.cfg.HeartbeatTimeout,
		TLS:              g.security.Certs != nil,
		NeedsToken:       g.security.Tokens.AreRequired,
		HasRoutes:        g.cfg.HasRoutes,
		IsReadOnly:       g.isReadOnly.Load,
		Successor:        g.successorCluster,
		Parts:            onceRunning(g, func(p *parts) *role.Parts { return &p.forRole }),
		Log:              g.log,
	})
	joiner := roster.JoinerConfig{
		Dir:           g.dir,
		Own:           membership.Server{ID: g.dir.Identity().Member, Attributes: self.attributes(), Voter: true},
		Incarnation:   incarnation,
		Ctx:           g.ctx,
		ListedNodes:   slices.Concat(initialMembers, attributes(g.cfg.FutureMembers)),
		InitialCount:  len(initialMembers),
		Timeout:       g.cfg.RPCTimeout,
		SetWaitReason: g.role.SetWaitReason,
		Log:           g.log,
		MayBootstrap:  g.cfg.InitialClusterState != StateExisting,
		Roster:        onceRunning(g, func(p *parts) *roster.Roster { return p.roster }),
	}
	g.joiner, err = roster.NewJoiner(joiner, peer.Config{
		Network:      g.cfg.Network,
		Certs:        g.security.Certs,
		TLS:          g.security.TLS,
		Listen:       g.cfg.RaftListen,
		Incarnation:  incarnation,
		RaftStarted:  g.raftStarted,
		Handlers:     onceRunning(g, func(p *parts) *peer.Handlers { return &p.forPort }),
		Incarnations: incarnations,
		Memory:       g.cfg.MemoryBytes,
		OnRaftDial: func(member string, reply peer.HelloReply) {
			g.peerProgress.NoteHandshake(raft.ServerID(member), reply.Format, reply.Memory)
		},
		OnOlderCopy: g.refuse,
		OnSuccessor: g.noteSuccessor,
		Successor:   g.successor,
		OnFailure:   g.Fail,
		Timeout:     g.cfg.RPCTimeout,
		Log:         g.log,
	})
	if err != nil {
		return err
	}
	g.port = g.joiner.Port
	return nil
}

// Start accepts connections from other nodes. If the node was a member before, Start loads the log
// and starts Raft. Otherwise, the node bootstraps a cluster or joins one in the background. If the node
// fails later, its Context is cancelled. Call Start only once. The owner must call
// Close even if Start returns an error.
//
// Of the nodes in InitialCluster, only the one whose name sorts first bootstraps a cluster, once all
// have responded that they are empty. Each of the others waits for a member to connect to it, and
// then starts Raft with an empty log.
func (g *Group) Start() error {
	g.starting.Lock()
	defer g.starting.Unlock()
	if g.isDraining.Load() {
		return ErrClosed
	}
	if err := g.checkRefusal(); err != nil {
		return err
	}
	g.port.Serve()
	watch, err := g.dir.Watch()
	if err != nil {
		return err
	}
	g.tasks.Go(func() { g.watchDir(watch) })
	if g.dir.Identity().Joined {
		if err := g.startRaft(nil); err != nil {
			return err
		}
	}
	g.tasks.Go(func() {
		if err := g.joinAndMonitor(); err != nil && g.ctx.Err() == nil {
			g.Fail(err)
		}
	})
	return nil
}

// joinAndMonitor brings a new node into a cluster and starts Raft. Then it starts the goroutines of
// all parts, and monitors the node until it stops.
func (g *Group) joinAndMonitor() error {
	if g.running.Load() == nil {
		initialMembers, err := g.joiner.BootstrapOrJoin()
		if err != nil {
			return err
		}
		if err := g.startRaft(initialMembers); err != nil {
			return err
		}
	}
	p := g.running.Load()
	if slices.Equal(p.replica.Voters(), []raft.ServerID{p.replica.Self}) {
		// The only voter does not need to wait for a heartbeat timeout: no other node can lead.
		p.transport.CallElection(g.cfg.HeartbeatTimeout, func() bool {
			return p.raft.State() == raft.Follower && p.replica.Leader() == ""
		})
	}
	g.tasks.Go(func() { g.port.KeepConnected(g.ctx, p.replica.Others, func() bool { return g.role.Report().Ready }) })
	p.elections.Run(g.ctx) // starts its goroutines, and does not block
	p.reads.Start()
	g.tasks.Go(func() { p.roster.Run(g.ctx) })
	g.tasks.Go(func() { p.store.TakeSnapshots(g.ctx, g.fsm.Index.Load) })
	g.monitor(p)
	return nil
}

// watchDir stops the node if files of the data directory were deleted or replaced. Otherwise, the
// node would continue to write to files that no longer exist.
func (g *Group) watchDir(w *datadir.Watch) {
	err := w.Run(g.ctx, func() []datadir.File {
		files := []datadir.File{{Name: peer.IncarnationsFile, MayBeNew: true}}
		if p := g.running.Load(); p != nil {
			files = append(files, p.store.Files()...)
		}
		return files
	})
	if err == nil {
		return
	}
	if p := g.running.Load(); p != nil {
		p.store.Disk.Fail(err)
	}
	g.Fail(err)
}

// Fail stops the node because of err, for example because the program has lost the port on which it
// serves the node. Context is cancelled, and its cause is the first error passed to Fail.
//
// Fail does not stop Raft: the owner must call Close as soon as Context is done. Until then, a
// failed leader refuses all writes, but keeps its leadership unless its disk has failed.
func (g *Group) Fail(err error) {
	if err == nil {
		err = errors.New("the application stopped the node without giving a reason")
	}
	if g.ctx.Err() == nil {
		g.log.Error("stopping after a fatal error", zap.Error(err))
	}
	g.cancel(err)
}

// Context returns a context that is cancelled when the node fails or has been drained. Its cause is the
// failure, or ErrClosed.
func (g *Group) Context() context.Context { return g.ctx }

// IsStopping reports whether the node refuses writes, because it drains, has failed or is closed.
func (g *Group) IsStopping() bool { return g.isReadOnly.Load() || g.ctx.Err() != nil }

// ErrCrashed is the cause with which a test calls Fail. The process then lives on and may open the
// data directory again, so Close gives Raft as much time to release it as in an orderly stop.
var ErrCrashed = errors.New("node crashed by a test")

// Timeouts for stopping Raft. A node that has failed exits sooner, so that the others can
// elect a leader.
const (
	closeTimeout = 5 * time.Second
	failTimeout  = 200 * time.Millisecond
)

// Drain is the first half of Close. A program that serves the node to clients calls Drain, then
// closes its server, and then calls Close. A leader first finds a successor. Then Drain refuses new
// writes, tells load balancers, transfers leadership, and aborts all requests that are still waiting.
// Afterwards, AwaitReadIndex fails with ErrClosed. The node continues to apply entries until Close.
func (g *Group) Drain() {
	g.drainOnce.Do(func() {
		g.isDraining.Store(true)
		p := g.running.Load()
		// A transfer saves the cluster an election. A node that has failed does not wait for one.
		if p != nil && g.ctx.Err() == nil {
			p.elections.TransferBeforeStop(func(limit time.Duration) {
				g.refuseWrites(p)
				p.proposer.WaitInFlight(limit)
			})
		}
		g.refuseWrites(p)
		if p != nil {
			p.forwarder.Drain(g.cfg.HeartbeatTimeout)
			p.proposer.Abandon() // the outcome of the remaining writes is unknown
		}
		g.cancel(ErrClosed)
	})
}

// refuseWrites makes the node refuse all later writes, and tells load balancers. p is nil if Raft does
// not run.
func (g *Group) refuseWrites(p *parts) {
	g.isReadOnly.Store(true)
	if g.role != nil { // nil if the data directory could not be opened
		g.Report() // publishes the new role to the balancers that wait for a change
	}
	if p != nil {
		p.proposer.Stop()
	}
}

// Close stops the node. It calls Drain, and then closes Raft with its port, the log and the data
// directory, in this order, so that each part can use the next one until it has closed. Drain and Raft have
// timeouts of a few seconds. The waits for Start and for the goroutines of the Group have none.
// Subsequent calls return the result of the first.
func (g *Group) Close() error {
	g.closeOnce.Do(func() {
		g.Drain()
		g.starting.Lock()
		defer g.starting.Unlock()
		limit := closeTimeout
		cause := context.Cause(g.ctx)
		if !errors.Is(cause, ErrClosed) && !errors.Is(cause, ErrCrashed) {
			limit = failTimeout
		}
		var errs []error
		before := g.running.Load()
		if before != nil {
			errs = append(errs, g.stopRaft(before, limit))
		} else if g.port != nil {
			errs = append(errs, g.port.Close())
		}
		g.tasks.Wait()
		if after := g.running.Load(); after != before { // startRaft ran at the same time as Close
			errs = append(errs, g.stopRaft(after, limit))
		}
		g.refuseOnce.Do(func() {}) // waits until a refusal is on disk, and lets no later one write
		if g.dir != nil {
			errs = append(errs, g.dir.Close())
		}
		g.closeErr = errors.Join(errs...)
	})
	return g.closeErr
}
