package engine

import "time"

// tuning has the settings that only tests and measuring tools change. The type is not exported, so
// that the documentation of Config lists only the settings for operators. Tests set the fields
// through Config, and dengine-node has flags for some of them if it is built with the tag faults.
type tuning struct {
	ElectionTimeout time.Duration // after which a candidate without a majority tries again; 0: HeartbeatTimeout
	CommitTimeout   time.Duration // how often a follower asks the leader whether new entries are committed
	RPCTimeout      time.Duration // for connecting to another node, and for a request and its response; 0: peer.Timeout
	WriteTimeout    time.Duration // after which an undecided write returns ErrUnknown
	ReadTimeout     time.Duration // how long a read waits for a state that is new enough

	SnapshotThreshold uint64        // number of log entries after which a snapshot is due
	SnapshotInterval  time.Duration // how often to check whether a snapshot is due; randomised up to twice this
	SnapshotBytes     int           // size of the log after which a snapshot is due; 0: see storage.Config
	TrailingLogs      uint64        // maximum number of log entries to keep after a snapshot
	MaxEntryBytes     int           // maximum size of a log entry with several writes; a larger write has its own entry

	MemoryBytes uint64 // the node's memory limit; 0: that of the process

	SessionTimeout     time.Duration // how long the cluster keeps a session that is not used
	MaxSessions        int           // maximum number of sessions; each may keep 1,024 responses
	MaxIdempotencyKeys int           // maximum number of idempotency keys
}

func defaultTuning() tuning {
	return tuning{
		CommitTimeout:      5 * time.Millisecond,
		WriteTimeout:       10 * time.Second,
		ReadTimeout:        2 * time.Second,
		SnapshotThreshold:  8192,
		SnapshotInterval:   10 * time.Second,
		TrailingLogs:       10240,
		MaxEntryBytes:      512 << 10,
		SessionTimeout:     60 * time.Second,
		MaxSessions:        256,
		MaxIdempotencyKeys: 1_000_000,
	}
}

// maxAppendBytes limits the entries in one message to a follower. A larger entry is sent alone.
const maxAppendBytes = 4 << 20

// logCacheBytes returns the size of the recent log entries that are kept in memory for followers.
func (t tuning) logCacheBytes() int { return int(min(32<<20, t.MemoryBytes/32)) }
