package consensus

import (
	"strconv"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/disk"
)

// Status describes Raft and the disk of a node, for operators. Before Raft runs, only RaftAddr and
// InitialCluster are set.
type Status struct {
	RaftAddr       string               // host:port on which the Raft port listens
	InitialCluster []healthcheck.Member // the nodes in this node's settings
	IsRunning      bool                 // Raft runs
	Voters         int                  // including lost voters that are being replaced
	TimersLate     string               // the longest delay of a timer in the last minute; "" if there was none
	LeaderTimeout  string               // the silence after which the followers replace the leader at present
	Disk           DiskStatus
	Log            LogStatus
	Snapshot       SnapshotStatus
}

// DiskStatus describes the disk of the data directory, and how long writes to the log take.
type DiskStatus struct {
	// Stuck is true while a write takes longer than the disk timeout. The node then sends no
	// heartbeats.
	Stuck    bool   `json:"stuck"`
	StuckFor string `json:"stuck_for,omitempty"` // how long this write has taken so far
	// Stalls counts the completed writes since the start that took longer than the disk timeout.
	Stalls uint64 `json:"stalls"`
	Free   uint64 `json:"free"` // free bytes; 0 if unknown
	Size   uint64 `json:"size"` // size in bytes; 0 if unknown
	// Write is the median duration of the last 128 writes to the log, including fsync, and
	// WriteWorst the maximum. Only writes of the last 5 minutes count; without any, both are empty.
	Write      string `json:"write,omitempty"`
	WriteWorst string `json:"write_worst,omitempty"`
}

// LogStatus describes the log on disk.
type LogStatus struct {
	Store string `json:"store"`
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
	// LastTerm is the term of the last entry, or of the newest snapshot if the log is empty. Of two
	// members, the one with the later term has the newer data; if the terms are equal, the one with
	// the longer log.
	LastTerm uint64 `json:"last_term"`
	Bytes    uint64 `json:"bytes"` // size of the entries
}

// SnapshotStatus describes the newest snapshot. It is zero if there is none.
type SnapshotStatus struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	Bytes int64  `json:"bytes"`
	// Took is the time to write the snapshot, or to receive it from the leader. It is empty if that
	// was before the start.
	Took string `json:"took,omitempty"`
}

// Status returns a description of Raft and the disk. It reads from the disk, unless the disk is stalled.
func (g *Group) Status() Status {
	s := Status{RaftAddr: g.port.Addr().String(), InitialCluster: g.role.InitialCluster()}
	p := g.running.Load()
	if p == nil {
		return s
	}
	s.IsRunning = true
	s.Voters = len(p.replica.Voters())
	s.Log = LogStatus{Store: string(g.cfg.LogStore), Bytes: p.store.Bytes()}
	s.TimersLate = formatDuration(p.elections.TimerDelay())
	s.LeaderTimeout = formatDuration(p.transport.LeaderTimeout())
	median, worst := p.store.Disk.Recent()
	s.Disk = DiskStatus{
		Stalls:     p.store.Disk.Stalls(),
		Write:      formatDuration(median),
		WriteWorst: formatDuration(worst),
		StuckFor:   formatDuration(p.store.Disk.StuckFor()),
	}
	s.Disk.Stuck = s.Disk.StuckFor != ""
	if s.Disk.Stuck {
		return s // the calls below would hang too
	}
	s.Disk.Size, s.Disk.Free, _ = disk.Size(g.cfg.DataDir)
	s.Log.First, _ = p.store.FirstIndex() // zero if the store is closed
	s.Log.Last, _ = p.store.LastIndex()
	if list, err := p.store.Snapshots.List(); err == nil && len(list) > 0 {
		s.Snapshot = SnapshotStatus{
			Index: list[0].Index,
			Term:  list[0].Term,
			Bytes: list[0].Size,
			Took:  formatDuration(p.store.Snapshots.LastDuration()),
		}
	}
	term, _ := strconv.ParseUint(p.raft.Stats()["last_log_term"], 10, 64) // raft formats this number itself
	s.Log.LastTerm = max(term, s.Snapshot.Term)
	return s
}

// formatDuration returns a duration for operators, or "" if it is 0.
func formatDuration(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return d.Round(time.Microsecond).String()
}
