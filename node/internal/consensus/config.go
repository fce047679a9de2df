package consensus

import (
	"cmp"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/node/internal/kv"
)

// Config has the settings of a Group. Start from DefaultConfig, and set ID, DataDir and
// InitialCluster.
type Config struct {
	// ID is the name of this node. InitialCluster or FutureMembers must contain it, and it never
	// changes.
	ID string
	// DataDir is the directory for the log, the snapshots and the node's identity. Only one process
	// can use it at a time.
	DataDir string
	// LogStore is the format of the log on disk. It cannot change once the data directory exists.
	// If empty, it defaults to the directory's existing format, or to DefaultLogStore for a new directory.
	LogStore LogStore

	// InitialCluster lists the nodes that bootstrap a cluster together, this node included. The list is
	// the same on all of them. A node that joins an existing cluster (see Group.AddMember) lists
	// itself and at least one member. Once the node is a member, the log decides which nodes are
	// members and at which addresses. The node also tries the addresses that are listed here, so
	// that it finds a member that has moved.
	InitialCluster []Member
	// FutureMembers lists nodes that may join from these addresses without AddMember, and never bootstrap
	// a cluster. If the setting cluster is the pattern n{1..3}, these are n4, n5 and so on.
	FutureMembers []Member
	// InitialClusterState is what a node with an empty data directory may do: StateNew or
	// StateExisting. It defaults to StateNew.
	InitialClusterState string
	// Learner keeps a new node a learner, which holds all the data but never votes. Otherwise, the leader
	// makes the node a voter as soon as the node has caught up. It does not demote an existing voter.
	Learner bool

	// RaftListen is the host:port on which this node listens for the other nodes. Port 0 picks a
	// free port. It defaults to the node's Raft address in InitialCluster. Set RaftListen if this host does
	// not have that address, for example to ":9081", which listens on all addresses.
	RaftListen string

	// HeartbeatTimeout is the longest a leader may be silent before the followers elect another, and
	// the longest a leader stays primary without hearing from a majority. Unless it is set above a
	// second, the leader shortens it to 250 ms while there are no delays.
	HeartbeatTimeout time.Duration
	// DiskTimeout is the longest time that a write to the log may take. After that, the node stops
	// sending heartbeats, so that another node can lead. The limit grows while all disks are slow.
	DiskTimeout time.Duration

	// MaxValueBytes is the maximum length of a value.
	MaxValueBytes int
	// MaxDataBytes is the quota for all keys and values; each key counts as an extra 128 bytes. The
	// leader's setting applies to the whole cluster. If zero, the quota is a quarter of the smallest
	// memory limit among the voters. Set it if the program needs a lot of memory itself.
	MaxDataBytes int64
	// IdempotencyWindow is how long the cluster remembers an idempotency key. The
	// leader's setting applies to the whole cluster.
	IdempotencyWindow time.Duration

	// HasRoutes reports whether the program serves HTTP routes of its own, for
	// healthcheck.Report.Routes. If nil, it has none.
	HasRoutes func() bool

	// Only tests and measuring tools change the remaining settings. dengine-node has flags for some
	// of them if it is built with the tag faults.

	ElectionTimeout time.Duration // after which a candidate without a majority tries again; 0: HeartbeatTimeout
	CommitTimeout   time.Duration // after which a follower asks the leader whether new entries are committed
	RPCTimeout      time.Duration // after which a silent node counts as unreachable; 0: peer.Timeout
	WriteTimeout    time.Duration // after which an undecided write returns ErrUnknown; a slow disk extends it
	ReadTimeout     time.Duration // for each wait of a read: MinIndex, read index, apply

	SnapshotThreshold uint64        // number of log entries after which a snapshot is due; 0: see storage.Config
	SnapshotInterval  time.Duration // how often to check whether a snapshot is due; randomised up to twice this
	SnapshotBytes     int           // size of the log after which a snapshot is due; 0: see storage.Config
	TrailingLogs      uint64        // maximum number of log entries to keep after a snapshot
	MaxEntryBytes     int           // maximum size of a log entry with several writes; a larger write has its own entry

	MemoryBytes uint64 // the node's memory limit; 0: engine.New sets that of the process

	SessionTimeout     time.Duration // how long the cluster keeps a session that is not used
	MaxSessions        int           // maximum number of sessions; each may keep 1,024 responses
	MaxIdempotencyKeys int           // maximum number of idempotency keys

	// The simulator uses these fields to replace a node's environment.

	Network         Network      // between the nodes; nil: TCP
	BeforeDiskWrite func() error // see storage.Config.BeforeWrite
	Probe           Probe        // nil: there is none
}

// Member is a node as Config.InitialCluster lists it.
type Member struct {
	ID     string
	Raft   string // host:port of its Raft port, as the other nodes reach it
	HTTP   string // host:port of its HTTP API, as clients reach it
	Health string // host:port of its health port, as load balancers reach it
}

// MaxMembers is the maximum length of Config.InitialCluster.
const MaxMembers = membership.MaxMembers

// Network opens all sockets between nodes: Listen(addr) and Dial(ctx, addr), with addresses of the form
// host:port. If no process listens, the error of Dial wraps syscall.ECONNREFUSED.
type Network = peer.Network

// Values of Config.InitialClusterState, as in etcd.
const (
	StateNew      = "new"      // bootstrap a cluster with the nodes of InitialCluster, if none of them has data
	StateExisting = "existing" // only join a cluster: use this once the cluster has data
)

// LogStore is a format of the log on disk: one of LogStores.
type LogStore string

// DefaultLogStore is the format of the log in a new data directory. raft-wal writes a seventh of
// the bytes that raft-boltdb writes, and is faster with any number of clients.
const DefaultLogStore LogStore = datadir.DefaultLogStore

// LogStores returns the names of all formats.
func LogStores() []string { return raftlog.Names() }

// DefaultConfig returns settings that lack only ID, DataDir and InitialCluster.
func DefaultConfig() Config {
	return Config{
		HeartbeatTimeout:  time.Second,
		DiskTimeout:       time.Second,
		MaxValueBytes:     1 << 20,
		IdempotencyWindow: 10 * time.Minute,

		CommitTimeout:      5 * time.Millisecond,
		WriteTimeout:       10 * time.Second,
		ReadTimeout:        2 * time.Second,
		SnapshotInterval:   10 * time.Second,
		TrailingLogs:       10240,
		MaxEntryBytes:      512 << 10,
		SessionTimeout:     60 * time.Second,
		MaxSessions:        256,
		MaxIdempotencyKeys: 1_000_000,
	}
}

// WithDefaults returns c with the settings that default to other settings.
func (c Config) WithDefaults() Config {
	own, _ := c.Member(c.ID)
	c.RaftListen = cmp.Or(c.RaftListen, own.Raft)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, c.HeartbeatTimeout)
	c.RPCTimeout = cmp.Or(c.RPCTimeout, peer.Timeout(c.HeartbeatTimeout))
	return c
}

// Member returns the node of InitialCluster or FutureMembers with this ID, and whether there is one.
func (c Config) Member(id string) (Member, bool) {
	for _, m := range slices.Concat(c.InitialCluster, c.FutureMembers) {
		if m.ID == id {
			return m, true
		}
	}
	return Member{ID: id}, false
}

// attributes returns m in the form that the replicated list of members has.
func (m Member) attributes() membership.Attributes {
	return membership.Attributes{Name: m.ID, Raft: m.Raft, HTTP: m.HTTP, Health: m.Health}
}

// attributes returns nodes in the form that the replicated list of members has.
func attributes(nodes []Member) (out []membership.Attributes) {
	for _, m := range nodes {
		out = append(out, m.attributes())
	}
	return out
}

// electionTimeouts returns the timeouts of elections.
func (c Config) electionTimeouts() election.Timeouts {
	return election.Timeouts{Heartbeat: c.HeartbeatTimeout, Election: c.ElectionTimeout}
}

// logCacheBytes returns the size of the recent log entries that are kept in memory for followers.
func (c Config) logCacheBytes() int { return int(min(32<<20, c.MemoryBytes/32)) }

// entryDiskBytes returns the disk space that the largest log entry needs, with a reserve.
func (c Config) entryDiskBytes() uint64 { return uint64(max(c.MaxEntryBytes, c.MaxValueBytes)) + 1<<20 }

// dedupLimits returns the limits that this node sets for the cluster when it leads.
func (c Config) dedupLimits() kv.Limits {
	limits := kv.DefaultLimits()
	limits.MaxSessions = uint64(c.MaxSessions)
	limits.SessionTimeout = uint64(c.SessionTimeout)
	limits.MaxKeys = uint64(c.MaxIdempotencyKeys)
	limits.KeyWindow = uint64(c.IdempotencyWindow)
	return limits
}
