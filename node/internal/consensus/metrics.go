package consensus

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/metric"
	"github.com/hashicorp/raft"
)

// Collect sends the metrics of Raft: its peers, elections and durations. Before Raft runs, it sends none.
func (g *Group) Collect(out metric.Sink) {
	p := g.running.Load()
	if p == nil {
		return
	}
	r := g.Report()
	for _, m := range r.Members {
		if r.Role != healthcheck.RoleLeader || m.ID == g.cfg.ID {
			continue
		}
		id := raft.ServerID(m.Member)
		lastAck := g.peerProgress.LastAck(id, r.Term)
		if lastAck.IsZero() {
			lastAck = p.elections.ElectedAt()
		}
		out.Gauge("peer_last_contact_seconds", "On the leader: age of the last message that this member has acknowledged, or time since the election.",
			time.Since(lastAck).Seconds(), "peer", m.ID)
		if index, _ := g.peerProgress.Matched(id, r.Term); index > 0 {
			out.Gauge("peer_lag_entries", "On the leader: log entries that this member has not acknowledged.",
				max(0, float64(p.raft.LastIndex())-float64(index)), "peer", m.ID)
		}
	}
	p.store.Disk.WriteDuration.Collect(out)
	p.proposer.CommitDuration.Collect(out)
	g.fsm.ApplyDuration.Collect(out)
	out.Gauge("snapshot_seconds", "Time that it took to write the newest snapshot, or to receive it from the leader; 0 if that was before the start.",
		p.store.Snapshots.LastDuration().Seconds())
	out.Gauge("timers_late_seconds", "Longest delay of a timer in the last minute. Long delays mean that the process was stopped or not scheduled.",
		p.elections.TimerDelay().Seconds())
	out.Gauge("leader_timeout_seconds", "Silence after which the followers replace the leader. The leader announces it, and raises it for one to two minutes after a delay.",
		p.transport.LeaderTimeout().Seconds())
	out.Gauge("liveness_connected", "1 while this node is connected to its leader for crash detection.",
		metric.OneIf(p.elections.HasLivenessConn.Load()))
	out.Counter("read_rounds_total", "Rounds in which this leader asked the voters whether it still leads. Reads that arrive together share a round.",
		float64(p.reads.QuorumRoundCount.Load()))
	out.Counter("suspicions_total", "Times that this node suspected that its leader had crashed.",
		float64(p.elections.Suspicions.Load()))
	out.Counter("crash_elections_total", "Elections that this node called because its leader had crashed.",
		float64(p.elections.CrashElections.Load()))
}
