package consensus

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/hclogzap"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/replica"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// maxAppendBytes limits the entries in one message to a follower. A larger entry is sent alone.
const maxAppendBytes = 4 << 20

// startRaft opens the log and the snapshots, and starts Raft. On the one node that bootstraps a cluster,
// initialMembers has the first configuration. It is nil on all others: they have a log, or will receive one
// from the leader.
func (g *Group) startRaft(initialMembers membership.Configuration) error {
	p := new(parts)
	cfg, err := g.raftConfig()
	if err != nil {
		return err
	}
	if err := storage.RemoveInterruptedRestore(g.dir); err != nil {
		return err
	}
	p.store, err = storage.Open(storage.Config{
		Dir:               g.dir,
		Logger:            cfg.Logger,
		OnFailure:         g.Fail,
		CacheBytes:        g.cfg.logCacheBytes(),
		MaxEntryBytes:     g.cfg.entryDiskBytes(),
		DiskTimeout:       g.cfg.DiskTimeout,
		BeforeWrite:       g.cfg.BeforeDiskWrite,
		WrapLog:           g.probedLog,
		Raft:              g.runningRaft,
		OnRecovered:       g.diskRecovered,
		SnapshotInterval:  g.cfg.SnapshotInterval,
		SnapshotThreshold: g.cfg.SnapshotThreshold,
		StateBytes:        g.fsm.Bytes,
		SnapshotBytes:     uint64(g.cfg.SnapshotBytes),
		TrailingLogs:      g.cfg.TrailingLogs,
		ApplyingIndex:     &g.fsm.ApplyingIndex,
		ApplyingChanged:   &g.fsm.ApplyingChanged,
		BacklogBytes:      g.cfg.MemoryBytes / 16,
		MinMatchIndex:     g.peerProgress.MinMatchIndex,
		FollowerTimeout:   g.cfg.HeartbeatTimeout,
	})
	if err != nil {
		return err
	}
	if err := g.startRaftOnStore(p, cfg, initialMembers); err != nil {
		return errors.Join(err, p.store.Close())
	}
	g.openToPeers(p)
	return context.Cause(g.ctx) // nil unless the node has stopped in the meantime
}

// raftConfig returns the settings of hashicorp/raft.
func (g *Group) raftConfig() (*raft.Config, error) {
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(g.dir.Identity().Member)
	timeouts := g.cfg.electionTimeouts()
	cfg.HeartbeatTimeout = timeouts.RaftTimeout(timeouts.Heartbeat)
	cfg.ElectionTimeout = timeouts.RaftTimeout(timeouts.Election)
	// This is the longest lease timeout that raft allows. It is twice
	// Config.HeartbeatTimeout, so a leader that is cut off may step down after another is elected.
	cfg.LeaderLeaseTimeout = cfg.HeartbeatTimeout
	// This is how often raft sends empty appends. The health check /replica needs them, because
	// heartbeats do not show whether a follower is stuck on its disk. Followers that need the
	// commit index sooner ask for it after Config.CommitTimeout (readindex.Reader).
	cfg.CommitTimeout = max(g.cfg.CommitTimeout, g.cfg.HeartbeatTimeout/10)
	// raft takes no snapshots on its own: storage.Store.TakeSnapshots decides when one is due.
	cfg.SnapshotInterval = 24 * time.Hour
	cfg.SnapshotThreshold = math.MaxUint64
	// storage.Store.DeleteRange keeps more entries than this. With 0, raft would ask it to delete
	// all entries, which it treats as a reset of the log instead of a compaction.
	cfg.TrailingLogs = 1
	cfg.BatchApplyCh = true
	// raft reads this many entries for one message. Package transport removes those beyond
	// maxAppendBytes, so reading more would be a waste. A few entries are enough, because each can
	// have many writes.
	cfg.MaxAppendEntries = min(64, max(1, 2*maxAppendBytes/max(g.cfg.MaxEntryBytes, g.cfg.MaxValueBytes)))
	cfg.NoSnapshotRestoreOnStart = true // storage.Store.Load restores the snapshot
	cfg.Logger = hclogzap.New(g.log)
	if err := raft.ValidateConfig(cfg); err != nil {
		return nil, fmt.Errorf("settings: %w", err)
	}
	return cfg, nil
}

// startRaftOnStore loads the log, starts Raft, and creates the parts that use it. After an error, the
// caller must close the store.
func (g *Group) startRaftOnStore(p *parts, cfg *raft.Config, initialMembers membership.Configuration) error {
	if err := g.loadLog(p); err != nil {
		return err
	}
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider:   idAsAddress{},
		Logger:                  cfg.Logger,
		Stream:                  g.port,
		MaxPool:                 transport.MaxPool,
		Timeout:                 0, // the port closes connections that stall
		MsgpackUseNewTimeFormat: true,
	})
	p.transport = transport.New(network, transport.Config{
		Self:                 cfg.LocalID,
		Raft:                 g.runningRaft,
		MemberName:           g.memberName,
		PeerProgress:         g.peerProgress,
		Log:                  p.store,
		Gate:                 raftGate{g, p},
		MaxBytes:             maxAppendBytes,
		HeartbeatTimeout:     g.cfg.HeartbeatTimeout,
		IsDraining:           g.isDraining.Load,
		DiskTimeout:          g.cfg.DiskTimeout,
		OnSlowerThanMajority: p.store.Disk.NoteFasterMajority,
		GiveWayFor:           6 * g.cfg.HeartbeatTimeout,                                // the lease takes two of them
		OnCandidate:          func(id raft.ServerID) { p.elections.AwaitCandidate(id) }, // set before peers can connect
		OnConflict:           g.refuse,
		Logger:               g.log,
	})
	if err := g.bootstrap(p, cfg, initialMembers); err != nil {
		return errors.Join(err, p.transport.Close())
	}
	if err := g.newRaft(p, cfg); err != nil {
		err = fmt.Errorf("start raft from %s: %w; do not delete the directory. %s", g.dir.Path, err, datadir.AdviceAfterLoss)
		return errors.Join(err, p.transport.Close())
	}
	p.replica = &replica.Replica{Raft: p.raft, FSM: g.fsm, Self: cfg.LocalID}
	g.createParts(p)
	p.connect()
	// raft calls this function on its own goroutine at every change of its state or leader, so the
	// function must return quickly. No observation is sent.
	p.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			p.transport.Observe()
			p.elections.Observe(o)
		}
		p.replica.Changed.Notify()
		p.transport.Changed.Notify()
		g.wakeMonitor()
		return false
	}))
	return nil
}

// loadLog restores the newest snapshot, and checks that this version can read the log. It applies
// no entries: the log does not record which of them are committed, so Raft applies them once a
// leader has told it.
func (g *Group) loadLog(p *parts) error {
	var unreadable error
	err := p.store.Load(g.fsm.Restore, func(entry *raft.Log) {
		if unreadable == nil {
			unreadable = g.fsm.CheckReadable(entry)
		}
	})
	if err != nil {
		return err
	}
	if unreadable != nil {
		return fmt.Errorf("data directory %s: %w", g.dir.Path, unreadable)
	}
	return p.store.FreeDiskSpace(g.ctx)
}

// bootstrap marks the data directory as one that takes part in Raft (Joined). If this node bootstraps a
// cluster, bootstrap first writes the configuration into the log. Until the directory is marked, its
// log can only be left from an interrupted bootstrap, and is discarded.
func (g *Group) bootstrap(p *parts, cfg *raft.Config, initialMembers membership.Configuration) error {
	if !g.dir.Identity().Joined {
		if err := p.store.ResetLog(); err != nil {
			return err
		}
	}
	if initialMembers != nil {
		var first raft.Configuration
		for _, m := range initialMembers {
			first.Servers = append(first.Servers, raft.Server{ID: raft.ServerID(m.ID), Address: raft.ServerAddress(m.Address())})
		}
		if err := raft.BootstrapCluster(cfg, p.store, p.store, p.store.Snapshots, p.transport, first); err != nil {
			return fmt.Errorf("write the initial members: %w", err)
		}
	}
	return g.dir.Change(func(i *datadir.Identity) { i.Joined = true })
}

// newRaft calls raft.NewRaft on a separate goroutine, because storage.Store.StableStore calls
// runtime.Goexit if it cannot write the term.
func (g *Group) newRaft(p *parts, cfg *raft.Config) error {
	err := errors.New("failed to write the term") // remains if the goroutine exits early
	var started sync.WaitGroup
	machine, network := g.probedRaft(p)
	started.Go(func() {
		p.raft, err = raft.NewRaft(cfg, machine, p.store, p.store.StableStore(), p.store.Snapshots, network)
	})
	started.Wait()
	return err
}

// openToPeers publishes the running Raft to the other goroutines of this node (Group.running). Then it lets
// the other members connect to Raft.
func (g *Group) openToPeers(p *parts) {
	g.reportFence(p) // of an earlier run
	g.running.Store(p)
	close(g.raftStarted)
	// Connect to all members. If the data directory is an older copy, a member that knows a newer
	// one refuses this node now, before Raft can send or receive anything. A member that does not
	// answer must not delay an election for long: it refuses an older copy later too, at each
	// connection.
	g.port.Refill(g.ctx, p.replica.Others(), g.cfg.HeartbeatTimeout/4)
	if g.ctx.Err() == nil && g.successorCluster() == "" {
		g.port.OpenRaft()
		g.wakeMonitor()
	}
}

// idAsAddress is a raft.ServerAddressProvider that returns a member's id instead of its address.
// raft's connections then belong to a member, and peer.Port finds the address.
type idAsAddress struct{}

// ServerAddr implements raft.ServerAddressProvider.
func (idAsAddress) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}

// stopRaft stops Raft and the parts that use it. If Raft is stuck on its disk, stopRaft
// returns an error after limit. Close calls it once.
func (g *Group) stopRaft(p *parts, limit time.Duration) (err error) {
	p.proposer.Stop()
	p.reads.Close()
	stopped := make(chan error, 1)
	// If the disk is stalled, this goroutine runs until the process exits.
	go func() { stopped <- g.closeRaftAndStore(p) }()
	select {
	case err = <-stopped:
	case <-time.After(limit):
		err = errors.New("timed out waiting for raft to stop because the disk is stalled")
	}
	p.transport.Abandon()
	p.proposer.Abandon()
	p.proposer.Wait()
	return err
}

// closeRaftAndStore shuts Raft down, which closes the Raft port, and then closes the log and the
// snapshots.
func (g *Group) closeRaftAndStore(p *parts) error {
	p.store.Snapshots.Abandon() // raft would wait until the snapshot is complete
	shutdown := p.raft.Shutdown()
	g.port.CloseRaft()
	err := shutdown.Error()
	p.proposer.Abandon() // raft responds to no more proposals
	p.proposer.Wait()    // the proposer's goroutines must exit before the store is closed
	if closeErr := p.store.Close(); closeErr != nil {
		err = errors.Join(err, fmt.Errorf("close the log: %w", closeErr))
	}
	return err
}
