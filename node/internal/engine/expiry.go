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
	// maxTickInterval is the time without an entry after which a tick is due while a key has a TTL.
	// The tick follows within minTickInterval. A new leader continues the cluster clock from the
	// last entry, and misses the time since then. So a key may expire up to a second later than the
	// failover alone would make it.
	maxTickInterval = 900 * time.Millisecond
)

// expireKeys proposes ticks on an idle leader. Only log entries move the cluster clock, and so remove
// expired keys. Until then, reads still find these keys. expireKeys proposes nothing while no key has a
// TTL and no table is nearly full. It also logs such tables, and returns when the node stops.
func (n *Node) expireKeys() {
	reported := make(map[Table]bool)
	for clock.Sleep(n.Context(), minTickInterval) {
		n.logTables(reported)
		for n.needsTick(len(reported) > 0) {
			if _, err := n.Group.CommitAsLeader(n.Context(), &kv.Command{Op: kv.OpTick}); err != nil {
				break
			}
		}
	}
}

// needsTick reports whether this node leads, and the log needs an entry for keys or records to
// expire in time. isTableFull means that a table was nearly full, and has not had room since.
func (n *Node) needsTick(isTableFull bool) bool {
	untilNext, sinceEntry, hasTTL := n.state.NextExpiry()
	// An entry is due when the next key expires. The lower bound lets keys that expire in quick
	// succession share an entry.
	interval := max(min(untilNext, maxTickInterval), minTickInterval/2)
	// An entry removes a limited number of keys. untilNext is 0 if the last entry has left expired
	// keys.
	isDue := untilNext == 0 || sinceEntry >= interval
	// The leader refuses idempotency keys before they enter the log. Without ticks, their table would
	// then stay full permanently.
	needsRoom := sinceEntry >= maxTickInterval && isTableFull
	hasExpiry := hasTTL && isDue
	return (hasExpiry || needsRoom) && n.Group.Check(consensus.Leading) == nil
}
