package engine

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/batch"
	"github.com/dengine/dengine/node/internal/consensus/election"
	"github.com/dengine/dengine/node/internal/consensus/forward"
	"github.com/dengine/dengine/node/internal/consensus/fsm"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/consensus/readindex"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/consensus/role"
	"github.com/dengine/dengine/node/internal/consensus/roster"
	"github.com/dengine/dengine/node/internal/consensus/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// core has the parts of a node that need a running Raft.
type core struct {
	*replica.Replica
	*Node
	trans     *transport.Transport
	store     *storage.Store
	proposer  *batch.Proposer
	forwarder *forward.Forwarder
	reads     *readindex.Reader
	elections *election.Elections
	roster    *roster.Roster
	once      sync.Once
	err       error
}

// startRaft opens the log and the snapshots, and starts Raft. founders are the members of a new cluster, with which its
// log begins. It is nil if the node has a log, or will receive one from another member.
func startRaft(n *Node, founders membership.Configuration) error {
	c := &core{Node: n, Replica: &replica.Replica{FSM: fsm.New(n.Fail), Self: raft.ServerID(n.dir.Identity().Member)}}
	cfg, err := c.raftConfig()
	if err != nil {
		return err
	}
	if err := c.honourLeases(); err != nil {
		return err
	}
	if err := storage.DropUnjoined(n.dir); err != nil {
		return err
	}
	c.store, err = storage.Open(storage.Config{
		Dir: n.dir, Logger: cfg.Logger, Failed: n.Fail, CacheBytes: n.cfg.logCacheBytes(), EntryBytes: n.cfg.entryRoom(),
		Timeout: n.cfg.DiskTimeout, Unstuck: c.diskRecovered,
		SnapshotInterval: n.cfg.SnapshotInterval, SnapshotThreshold: n.cfg.SnapshotThreshold,
		SnapshotBytes: uint64(n.cfg.SnapshotBytes), TrailingLogs: n.cfg.TrailingLogs,
		Applying: &c.FSM.Applying, BacklogBytes: n.cfg.MemoryBytes / 16,
		Slowest: n.contact.Slowest, Silence: n.cfg.HeartbeatTimeout,
	})
	if err != nil {
		return err
	}
	if err := c.assemble(cfg, founders); err != nil {
		return errors.Join(err, c.store.Close())
	}
	c.openToPeers()
	if n.ctx.Err() != nil {
		return context.Cause(n.ctx)
	}
	return nil
}

// openToPeers accepts Raft connections and requests from the other members.
func (c *core) openToPeers() {
	questions := c.roster.Handlers()
	questions[election.AskSupport.Asks] = election.AskSupport.HandledBy(c.elections.HandleSupport)
	questions[election.AskStops.Asks] = election.AskStops.HandledBy(c.elections.HandleStops)
	questions[election.AskConnected.Asks] = election.AskConnected.HandledBy(c.elections.HandleConnected)
	c.port.Handlers.Store(&peer.Handlers{
		Questions: questions,
		Probes:    map[byte]func(string) peer.Answer{peer.StreamTerm: c.reads.HandleTermProbe, peer.StreamIndex: c.reads.HandleIndexProbe},
		Forward:   c.forwarder.Serve,
		Ended:     c.elections.Wake,
	})
	c.joiner.Roster.Store(c.roster)
	c.core.Store(c)
	c.role.Start(&role.Parts{
		Replica: c.Replica, CaughtUp: c.reads.Fresh.Known, LeaderUnreachable: c.reads.LeaderUnreachable, Disk: c.store.Disk.Check,
		SlowestWrite: c.store.Disk.SlowestInTerm, Incoming: c.trans.Incoming.Load, Changed: c.elections.Wake,
	})
	// If the data directory is an older copy, a member that knows a newer one refuses this node now, before Raft can send
	// or receive anything. A member that does not answer must not delay an election for long: it refuses an older copy
	// later too, at each connection.
	if c.port.Refill(c.ctx, c.Others(), c.cfg.HeartbeatTimeout/4); c.ctx.Err() == nil && c.successor.Cluster() == "" {
		c.port.RaftOpen.Store(true)
		c.refreshRole()
	}
}

// assemble loads the newest snapshot and the log, starts Raft, and makes the parts that use it.
func (c *core) assemble(cfg *raft.Config, founders membership.Configuration) error {
	var unreadable error // why this version cannot read the log
	err := c.store.Load(c.FSM.Restore, func(l *raft.Log) {
		if unreadable == nil {
			unreadable = c.FSM.Check(l)
		}
	})
	if err == nil && unreadable != nil {
		err = fmt.Errorf("data directory %s: %w", c.dir.Path, unreadable)
	}
	if err == nil {
		err = c.store.MakeRoom(c.ctx)
	}
	if err != nil {
		return err
	}
	trans := transport.New(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider:   addresses{},
		Logger:                  cfg.Logger,
		Stream:                  c.port,
		MaxPool:                 transport.MaxPool,
		Timeout:                 c.cfg.RPCTimeout,
		MsgpackUseNewTimeFormat: true,
	}), transport.Config{
		Self: cfg.LocalID, MemberName: c.memberName, Contact: c.contact, Log: c.store, Disk: (*silence)(c), MaxBytes: maxAppendBytes,
		GrantsLeases: c.cfg.patience() > 0, TransferTimeout: c.cfg.HeartbeatTimeout, Closing: c.closing.Load, Logger: c.log,
	})
	err = c.initDirectory(cfg, trans, founders)
	if err == nil {
		c.trans = trans
		if c.Raft, err = newRaft(cfg, c, trans); err != nil {
			err = fmt.Errorf("start raft from %s: %w: restore the directory from a copy, or empty it: the node then comes back by itself", c.dir.Path, err)
		}
	}
	if err != nil {
		return errors.Join(err, trans.Close())
	}
	trans.SetRaft(c.Raft)
	c.store.SetRaft(c.Raft)
	c.newParts()
	// raft calls this function on its own goroutine at every change of its state or leader, so the function must return
	// quickly. No observation is sent.
	c.Raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			c.elections.Observe(o)
		}
		c.refreshRole()
		return false
	}))
	return nil
}

// initDirectory marks the data directory as one that takes part in Raft. For the founders of a cluster, it first writes the
// list of members into the log. It removes the files of an interrupted start.
func (c *core) initDirectory(cfg *raft.Config, trans raft.Transport, founders membership.Configuration) error {
	if !c.dir.Identity().Joined {
		if err := c.store.Clear(); err != nil {
			return err
		}
	}
	if founders != nil {
		var first raft.Configuration
		for _, m := range founders {
			first.Servers = append(first.Servers, raft.Server{ID: raft.ServerID(m.ID), Address: raft.ServerAddress(m.Address())})
		}
		if err := raft.BootstrapCluster(cfg, c.store, c.store, c.store.Snapshots, trans, first); err != nil {
			return fmt.Errorf("write the first members: %w", err)
		}
	}
	return c.dir.Change(func(i *datadir.Identity) { i.Joined = true })
}

// newParts makes the parts that use a running Raft. Method run starts their goroutines.
func (c *core) newParts() {
	times := c.cfg.timeouts()
	c.proposer = batch.New(c.Raft, batch.Config{
		LacksRoom: c.store.HoldsWrites, CheckFormat: func(format uint64) error { return c.roster.CheckFormat(format) },
		MaxBytes: c.cfg.MaxEntryBytes, Log: c.log.Named("proposer"),
	})
	c.forwarder = forward.New(forward.Config{
		Replica: c.Replica, Port: c.port, Transport: c.trans, Tasks: &c.tasks, Ctx: c.ctx,
		Propose: c.proposeOne, ResendsBlindly: resendsBlindly(),
		Check: func() error {
			_, err := c.takingWrites()
			return err
		},
	})
	c.reads = readindex.New(readindex.Config{
		Replica: c.Replica, Transport: c.trans, Port: c.port, Tasks: &c.tasks, Ctx: c.ctx,
		Timeout: c.cfg.ReadTimeout, ProbeTimeout: c.cfg.HeartbeatTimeout, CommitTimeout: c.cfg.CommitTimeout,
		Contact: c.contact, CaughtUp: c.refreshRole,
	})
	c.elections = election.New(election.Config{
		Replica: c.Replica, Timeouts: times, Transport: c.trans, Port: c.port, Tasks: &c.tasks, Closing: c.closing.Load, Log: c.log,
		Contact: c.contact, CheckDisk: (*silence)(c).Check,
	})
	c.roster = roster.New(roster.Config{
		Replica: c.Replica, Timeouts: times, Joiner: c.joiner, Port: c.port, Contact: c.contact, Elections: c.elections, Proposer: c.proposer,
		Learner: c.cfg.Learner, WriteTimeout: c.cfg.WriteTimeout, Role: c.role, Log: c.log,
		Memory: c.cfg.MemoryBytes, MaxDataBytes: uint64(c.cfg.MaxDataBytes),
	})
}

// run starts the goroutines of all parts, and watches the role until the node ends.
func (c *core) run() {
	c.tasks.Go(func() { c.port.KeepConnected(c.ctx, c.Others) })
	c.elections.Run(c.ctx)
	c.reads.Run()
	c.tasks.Go(func() { c.roster.Run(c.ctx) })
	c.tasks.Go(func() { c.store.TakeSnapshots(c.ctx, c.FSM.Index.Load) })
	c.tasks.Go(c.expireKeys)
	c.watch()
}

// callElection makes this node call an election at once, if it follows no leader.
func (c *core) callElection() {
	c.trans.CallElection(c.cfg.HeartbeatTimeout, func() bool { return c.Raft.State() == raft.Follower && c.Leader() == "" })
}

// honourLeases waits until the promise has expired that an earlier run of this node gave with its last responses
// (transport.Contact.LeaseUntil), and stores the promise of this run. Raft must not start before.
func (c *core) honourLeases() error {
	if earlier := c.dir.Identity().LeaseDuration; earlier > 0 && !clock.Sleep(c.ctx, earlier) {
		return ErrClosed
	}
	return c.dir.Change(func(i *datadir.Identity) { i.LeaseDuration = c.cfg.patience() })
}

// newRaft starts Raft on a separate goroutine, because a term that cannot be written ends the goroutine that writes it.
func newRaft(cfg *raft.Config, c *core, trans raft.Transport) (r *raft.Raft, err error) {
	err = errors.New("its term cannot be written")
	var started sync.WaitGroup
	started.Go(func() {
		r, err = raft.NewRaft(cfg, c.FSM, c.store, c.store.Votes(), c.store.Snapshots, trans)
	})
	started.Wait()
	return r, err
}

func (c *core) raftConfig() (*raft.Config, error) {
	cfg := raft.DefaultConfig()
	cfg.LocalID = c.Self
	times := c.cfg.timeouts()
	cfg.HeartbeatTimeout = times.RaftTimeout(times.Heartbeat)
	cfg.ElectionTimeout = times.RaftTimeout(times.Election)
	cfg.LeaderLeaseTimeout = cfg.HeartbeatTimeout // a leader steps down when its followers may elect another one, not later
	// This is how often raft sends appends without entries. /replica depends on them, because heartbeats do not show whether a
	// follower is stuck on its disk. Followers that need the commit index sooner ask for it (readindex.Reader).
	cfg.CommitTimeout = max(c.cfg.CommitTimeout, c.cfg.HeartbeatTimeout/10)
	cfg.SnapshotInterval = 24 * time.Hour // storage.Store.TakeSnapshots decides when to take a snapshot
	cfg.SnapshotThreshold = math.MaxUint64
	cfg.TrailingLogs = 1 // storage.Store.DeleteRange keeps more. It takes a request for all entries for a reset of the log, not a compaction
	cfg.BatchApplyCh = true
	// raft reads this many entries for one message. Package transport removes those beyond maxAppendBytes, so reading more would
	// be a waste. A few entries are enough, because each can have many writes.
	cfg.MaxAppendEntries = min(64, max(1, 2*maxAppendBytes/max(c.cfg.MaxEntryBytes, c.cfg.MaxValueBytes)))
	cfg.NoSnapshotRestoreOnStart = true // storage.Store.Load restores the snapshot
	cfg.Logger = replica.NewRaftLogger(c.log)
	// raft insists on fast enough applying; a restart replays the log anyway.
	if err := raft.ValidateConfig(cfg); err != nil {
		return nil, fmt.Errorf("settings: %w", err)
	}
	return cfg, nil
}

// memberName returns the name of the member with this id, or the id if Raft does not run yet.
func (c *core) memberName(id raft.ServerID) string {
	if c.core.Load() == nil {
		return string(id)
	}
	return c.NameOf(id)
}

// addresses is a raft.ServerAddressProvider that returns a member's id instead of its address. raft's connections then
// belong to a member, and peer.Port finds the address.
type addresses struct{}

// ServerAddr implements raft.ServerAddressProvider.
func (addresses) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}

// close ends Raft, which closes the Raft port, and then closes the log and the snapshots. If Raft is stuck on its disk,
// close returns an error after limit.
func (c *core) close(limit time.Duration) error {
	c.once.Do(func() {
		c.proposer.Stop()
		c.reads.Close()
		ended := make(chan error, 1)
		go func() { ended <- c.end() }() // if the disk hangs, this goroutine runs until the process ends
		select {
		case c.err = <-ended:
		case <-time.After(limit):
			c.err = errors.New("raft did not stop in time, because its disk hangs")
		}
		c.proposer.Abandon()
		c.proposer.Wait()
	})
	return c.err
}

func (c *core) end() error {
	c.store.Snapshots.Abandon() // raft would wait until the snapshot is complete
	err := c.Raft.Shutdown().Error()
	c.proposer.Abandon() // raft responds to no more proposals
	c.proposer.Wait()    // the proposer's goroutines must end before the store is closed
	if closed := c.store.Close(); closed != nil {
		err = errors.Join(err, fmt.Errorf("close the log: %w", closed))
	}
	return err
}

// refreshRole updates the reported role now, instead of at the next tick of core.watch.
func (c *core) refreshRole() {
	select {
	case c.refresh <- struct{}{}:
	default: // an update is due already
	}
}
