// Package storage manages raft's persistent state: the log, term, vote and snapshots. It decides when
// to write, when to take a snapshot and which log entries to keep afterwards. It also detects stalled
// and full disks.
//
// Package raftlog writes the log, term and vote to disk. See docs/internals/state.md for the rationale.
//
// # Snapshots and compaction
//
// The log is limited by size in bytes (compaction.go). raft only counts entries, so a few hundred
// writes of a large value to a single key could fill a small disk. A snapshot is due when the log
// written since the last snapshot is as large as that snapshot and at least 256 MiB, or earlier if
// disk space is low.
//
// The number of entries is limited in proportion to the state size, because every entry adds to
// restart time, however small it is. A snapshot is due after one entry per 512 bytes of current
// state, with a minimum of 8,192 entries. With a fixed limit, a single busy counter would make the
// node rewrite a large state over and over. Since one entry can hold thousands of writes, the same
// periodic check also takes a snapshot once the log is twice the size of the state and at least 1
// MiB.
//
// A lagging follower should catch up from the log rather than a snapshot. As long as the follower
// is responding, the leader retains up to four times as much log for it. Otherwise, under heavy
// write load, the follower would receive one snapshot after another.
//
// A snapshot from the leader replaces the entire log. The old log may contain entries that were
// never committed, and the node would send them to followers if it became the leader. If the node
// is killed before it has removed the old log, it finishes the job at the next startup.
//
// The log stops growing before it fills the disk or takes the space of a snapshot in progress
// (space.go). The leader holds writes, and followers reject entries. A snapshot reserves space only
// if the disk is already low when it starts, and not between attempts, so a burst of writes can
// still crowd it out on a disk far below the recommended size.
//
// Deleted entries give up their space when a snapshot may need it. The node punches holes in the
// open file, because a compacted copy would need the very space that is missing. ReleaseSpace
// explains why this is safe. The node also gives up a spare (spare.go), which lets it take that
// snapshot if another program has filled the disk before anything could be deleted.
//
// Large writes and deletions must not delay appends on the same disk. Unless they are urgent,
// snapshots are written in chunks with pauses in between. The log is compacted in the background,
// in short transactions, so that large appends can proceed between them. On Linux, a node that has
// taken a snapshot also frees the previous one incrementally, unless that file is open or has a
// hard link.
package storage
