package engine

import (
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/kv"
)

const (
	// minTickInterval is how often expireKeys checks whether a tick is due.
	minTickInterval = 100 * time.Millisecond
	// maxTickInterval is how long the log can be idle before a tick is due, if any key has a TTL.
	// The tick is then proposed within minTickInterval. A new leader resumes the cluster clock from
	// the last entry, so a failover can delay expiry by up to a second on top of its own duration.
	maxTickInterval = 900 * time.Millisecond
)

// expireKeys proposes ticks on an idle leader, as long as some key has a TTL or a deduplication
// table is nearly full. Only log entries advance the cluster clock, so a key stays readable past
// its TTL until an entry removes it. expireKeys also logs nearly full tables, and runs until the
// node stops.
func (n *Node) expireKeys() {
	reported := make(map[Table]bool)
	for clock.Sleep(n.Context(), minTickInterval) {
		n.logTableUsage(reported)
		for n.needsTick(len(reported) > 0) {
			if _, err := n.Group.CommitAsLeader(n.Context(), &kv.Command{Op: kv.OpTick}); err != nil {
				break
			}
		}
	}
}

// needsTick reports whether this node is the leader and must append an entry for keys or records to
// expire on time. tableNearlyFull is true if a table has been reported as nearly full and has not yet
// recovered.
func (n *Node) needsTick(tableNearlyFull bool) bool {
	untilNext, sinceEntry, hasTTL := n.state.NextExpiry()

	// A tick is due when the next key expires. The lower bound lets keys that expire in quick
	// succession share an entry.
	interval := max(min(untilNext, maxTickInterval), minTickInterval/2)

	// Each entry only removes a limited number of keys. If the last one left some behind, untilNext
	// is zero.
	due := untilNext == 0 || sinceEntry >= interval

	// The leader rejects excess idempotency keys before they reach the log, so without ticks the
	// table would stay full forever.
	needsSpace := sinceEntry >= maxTickInterval && tableNearlyFull
	expiryDue := hasTTL && due
	return (expiryDue || needsSpace) && n.Group.Check(consensus.Leading) == nil
}
