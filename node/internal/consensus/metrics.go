package consensus

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/program/metric"
	"github.com/hashicorp/raft"
)

// Collect sends Raft's peer, election and latency metrics to out. It does nothing if Raft has not
// started.
func (g *Group) Collect(out metric.Sink) {
	c := g.running.Load()
	if c == nil {
		return
	}

	r := g.Report()
	for _, m := range r.Members {
		if r.Role != healthcheck.RoleLeader || m.ID == g.cfg.Name {
			continue
		}

		id := raft.ServerID(m.Member)
		lastAck := g.peerProgress.LastAck(id, r.Term)
		if lastAck.IsZero() {
			lastAck = c.elections.ElectedAt()
		}
		out.Gauge("peer_last_contact_seconds",
			"Age of the last message this member acknowledged, or time since the election. Leader only.",
			time.Since(lastAck).Seconds(), "peer", m.ID)
		if index, _ := g.peerProgress.Matched(id, r.Term); index > 0 {
			out.Gauge("peer_lag_entries", "Log entries this member has not acknowledged. Leader only.",
				max(0, float64(c.raft.LastIndex())-float64(index)), "peer", m.ID)
		}
	}

	c.store.Disk.WriteDuration.Collect(out.To)
	c.proposer.CommitDuration.Collect(out.To)
	g.fsm.ApplyDuration.Collect(out.To)
	out.Gauge("snapshot_seconds",
		"Time taken to write the latest snapshot or receive it from the leader; 0 if it predates this process.",
		c.store.Snapshots.LastDuration().Seconds())

	out.Gauge("timers_late_seconds",
		"Longest timer delay in the last minute. Long delays mean that the process was paused or starved of CPU.",
		c.elections.TimerDelay().Seconds())
	out.Gauge("leader_timeout_seconds",
		"How long followers wait before replacing a silent leader. "+
			"The leader announces this value and raises it for one to two minutes after a delay.",
		c.transport.LeaderTimeout().Seconds())
	out.Gauge("liveness_connected", "1 if this node has a crash-detection connection to its leader.",
		metric.OneIf(c.elections.HasLivenessConn.Load()))

	out.Counter("read_rounds_total",
		"Rounds in which this leader confirmed its leadership with the voters. Reads that arrive together share a round.",
		float64(c.reads.QuorumRoundCount.Load()))
	out.Counter("suspicions_total", "Number of times this node suspected a leader crash.",
		float64(c.elections.Suspicions.Load()))
	out.Counter("crash_elections_total", "Elections this node called because its leader crashed.",
		float64(c.elections.CrashElections.Load()))
	out.Counter("early_elections_total", "Elections this node called because its leader's host did not answer.",
		float64(c.elections.EarlyElections.Load()))
	out.Counter("false_alarms_total", "Times this node took its leader's host for dead and then heard from the same process.",
		float64(c.elections.FalseAlarms.Load()))
}
