package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/access"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/consensus/role"
	"github.com/dengine/dengine/node/internal/consensus/roster"
	"github.com/dengine/dengine/node/internal/consensus/transport"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/memlimit"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Node is a running node of a cluster. New and Start start it, and Close ends it. All methods can be called from any goroutine.
type Node struct {
	cfg Config
	log *zap.Logger

	dir     *datadir.Dir         // the data directory, with the identity of this node
	port    *peer.Port           // the Raft port, and the connections to other nodes
	contact *transport.Contact   // when this node last heard from each of the others
	joiner  *roster.Joiner       // founds a cluster, or joins one
	role    *role.Reporter       // reports whether this node leads, and whether it is ready
	admin   *adminServer         // changes members and takes backups for dengine-node's commands
	core    atomic.Pointer[core] // the parts that need Raft; nil until Raft runs

	connections connections
	successor   successor
	security    *access.Security
	lastHash    lastHash
	refresh     chan struct{} // see refreshRole

	ctx      context.Context // ends when the node fails or is closed; the cause is the failure, or ErrClosed
	cancel   context.CancelCauseFunc
	tasks    replica.Tasks // the goroutines of all parts; Close waits for them
	draining sync.Once
	ending   sync.Once
	closing  atomic.Bool // the node refuses writes
	closed   atomic.Bool // the node refuses reads too
	closeErr error       // what Close returned
}

// New opens the data directory and the Raft port of a node. Until Start has loaded the log, which can
// take a minute, the node reports its status, and refuses reads and writes with ErrStarting. The
// owner must call Close. If log is nil, the node logs nothing.
//
// New sets the memory limit of Go's garbage collector, unless the program or GOMEMLIMIT has set one.
func New(cfg Config, log *zap.Logger) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("settings: %w", err)
	}
	n := &Node{
		cfg: cfg.resolved(), log: cmp.Or(log, zap.NewNop()).With(zap.String("node", cfg.ID)),
		contact: transport.NewContact(), refresh: make(chan struct{}, 1),
	}
	n.cfg.MemoryBytes = cmp.Or(cfg.MemoryBytes, memlimit.Apply())
	n.ctx, n.cancel = context.WithCancelCause(context.Background())
	for _, step := range []func(*Node) error{openDir, openSecurity, openPort} {
		if err := step(n); err != nil {
			return nil, errors.Join(err, n.Close())
		}
	}
	return n, nil
}

// openDir opens the data directory, and checks that the disk has room for a log entry.
func openDir(n *Node) (err error) {
	if n.dir, err = datadir.Open(n.cfg.DataDir, n.cfg.ID, string(n.cfg.LogStore)); err != nil {
		return err
	}
	own := n.dir.Identity()
	n.cfg.LogStore = LogStore(own.LogStore)
	if own.Joined {
		return n.dir.RoomToStart(disk.FullBelow)
	}
	return n.dir.RoomToStart(n.cfg.entryRoom())
}

// openPort opens the Raft port, and makes the parts that work without Raft. The port accepts connections from Start on.
func openPort(n *Node) error {
	run := datadir.RandomID()[:12] // tells this run of the process from others
	starts, err := peer.OpenStarts(n.dir.File(peer.StartsFile), run)
	if err != nil {
		return err
	}
	listed, _ := n.cfg.Member(n.cfg.ID)
	input.WarnIfUnreachable(n.log, "raft-listen", n.cfg.RaftListen, listed.Raft)
	founders := attributes(n.cfg.InitialCluster)
	shown := founders
	if slices.Contains(n.cfg.Further, listed) {
		shown = append(attributes(n.cfg.InitialCluster), listed.attributes())
	}
	n.role = role.New(role.Config{
		Name: n.cfg.ID, Run: run, Dir: n.dir, Settings: shown, Contact: n.contact, Heartbeat: n.cfg.HeartbeatTimeout,
		TLS: n.security.Certs != nil, NeedsToken: n.security.Tokens.AreRequired,
		Closing: n.closing.Load, SucceededBy: n.successor.Cluster, Log: n.log,
	})
	n.joiner = roster.NewJoiner(roster.JoinerConfig{
		Dir: n.dir, Own: membership.Server{ID: n.dir.Identity().Member, Attributes: listed.attributes(), Voter: true}, Run: run, Ctx: n.ctx,
		Settings: slices.Concat(founders, attributes(n.cfg.Further)), Founders: len(founders),
		Timeout: n.cfg.RPCTimeout, Heartbeat: n.cfg.HeartbeatTimeout, Phase: n.role.SetPhase, Log: n.log,
		MayFound: n.cfg.InitialClusterState != StateExisting,
	})
	n.port, err = peer.Listen(peer.Config{
		Certs: n.security.Certs, TLS: n.security.TLS,
		Listen: n.cfg.RaftListen, Run: run, Node: n.joiner, Starts: starts, Memory: n.cfg.MemoryBytes,
		Answered: func(peer string, v peer.HelloReply) {
			n.contact.NotePromise(raft.ServerID(peer), v.Run, v.Patience, v.Format, v.Memory)
		},
		Outdated:  func(err error) { n.Fail(fmt.Errorf("data directory %s: %w", n.dir.Path, err)) },
		Succeeded: func(cluster, addr string) { standDown(n, cluster, addr) },
		Failed:    n.Fail, Patience: n.cfg.patience(), Timeout: n.cfg.RPCTimeout, Log: n.log,
	})
	n.joiner.Port = n.port
	return err
}

// Start accepts connections from other nodes. If the node was a member before, Start loads the log
// and starts Raft. Otherwise, the node founds a cluster or joins one in the background. If the node
// fails later, Done is closed, and Err returns the cause.
func (n *Node) Start() (err error) {
	if n.closing.Load() {
		return ErrClosed
	}
	n.security.LogProblems()
	if n.admin, err = openAdmin(n); err != nil {
		return err
	}
	n.port.Serve()
	watch, err := n.dir.Watch()
	if err != nil {
		return err
	}
	n.tasks.Go(func() { watchDir(n, watch) })
	if n.dir.Identity().Joined {
		if err := startRaft(n, nil); err != nil {
			return err
		}
	}
	n.tasks.Go(func() {
		if err := run(n); err != nil && n.ctx.Err() == nil {
			n.Fail(err)
		}
	})
	return nil
}

// run brings a new node into a cluster and starts Raft. Then it keeps the role up to date until the node ends.
func run(n *Node) error {
	if n.core.Load() == nil {
		founders, err := n.joiner.FoundOrJoin()
		if err != nil {
			return err
		}
		if err := startRaft(n, founders); err != nil {
			return err
		}
	}
	c := n.core.Load()
	if slices.Equal(c.Voters(), []raft.ServerID{c.Self}) {
		c.callElection() // the only voter does not need to wait for a leader
	}
	c.run()
	return nil
}

// Config returns the settings of the node, with the defaults that it chose.
func (n *Node) Config() Config { return n.cfg }

// RaftAddr returns the address of the Raft port.
func (n *Node) RaftAddr() string { return n.port.Addr().String() }

// Fail ends the node because of err, for example because the program has lost the port on which it serves the node. Done
// is closed, and Err returns the first error that Fail was called with.
func (n *Node) Fail(err error) {
	if err == nil {
		err = errors.New("the program ended the node, and gave no cause")
	}
	if n.ctx.Err() == nil {
		n.log.Error("the node stops", zap.Error(err))
	}
	n.cancel(err)
}

// Context returns a context that ends when the node fails or is closed.
func (n *Node) Context() context.Context { return n.ctx }

// Log returns the node's logger.
func (n *Node) Log() *zap.Logger { return n.log }

// ReportRoutes makes the node report that its program has routes of its own.
func (n *Node) ReportRoutes() { n.role.HasRoutes.Store(true) }

// Done returns a channel that is closed when the node fails or is closed.
func (n *Node) Done() <-chan struct{} { return n.ctx.Done() }

// Err returns why the node failed. It returns nil while the node runs, and after Close of a node that had not failed.
func (n *Node) Err() error {
	if err := context.Cause(n.ctx); err != nil && !errors.Is(err, ErrClosed) {
		return err
	}
	return nil
}

// Time limits for each step of Close. A node that has failed ends sooner, so that the others can elect a leader.
const (
	closeTimeout = 5 * time.Second
	failTimeout  = 200 * time.Millisecond
)

// Drain is the first half of Close. A program that serves the node to clients calls Drain, then closes its server, and
// then calls Close. Drain refuses new writes, tells load balancers, transfers leadership, and ends all requests that
// still wait. The node continues to answer reads.
func (n *Node) Drain() {
	n.draining.Do(func() {
		n.closing.Store(true)
		if n.role != nil { // nil if the data directory could not be opened
			n.Report()
		}
		if c := n.core.Load(); c != nil {
			c.proposer.Stop()
			if n.ctx.Err() == nil {
				c.elections.TransferLeadership(c.proposer.WaitInFlight)
			}
			c.forwarder.Drain(n.cfg.HeartbeatTimeout)
			c.proposer.Abandon()
		}
		n.cancel(ErrClosed)
	})
}

// Close ends the node. It calls Drain, and then closes the admin port, Raft with its port, the log and the data directory,
// in this order, so that each part can use the next one until its end. Each step has a time limit of some seconds. More
// calls return what the first one returned.
func (n *Node) Close() error {
	n.ending.Do(func() {
		n.Drain()
		limit := closeTimeout
		if n.Err() != nil {
			limit = failTimeout
		}
		n.admin.close(limit)
		n.closed.Store(true)
		var errs []error
		if c := n.core.Load(); c != nil {
			errs = append(errs, c.close(limit))
		} else if n.port != nil {
			errs = append(errs, n.port.Close())
		}
		n.tasks.Wait()
		if c := n.core.Load(); c != nil { // startRaft may have run at the same time as Close
			errs = append(errs, c.close(limit))
		}
		if n.dir != nil {
			errs = append(errs, n.dir.Close())
		}
		n.closeErr = errors.Join(errs...)
	})
	return n.closeErr
}
