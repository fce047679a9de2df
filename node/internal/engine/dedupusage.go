package engine

import (
	"maps"
	"slices"

	"go.uber.org/zap"
)

// NearlyFull is the fill ratio at which a table is reported. It is below the 75% at which the heaviest
// client's idempotency keys start to be rejected. deploy/alerts.yml uses the same number.
const NearlyFull = 0.6

// Table identifies one of the deduplication tables.
type Table string

// These names appear in the status, metrics and logs.
const (
	TableKeys      Table = "idempotency_keys"
	TableSessions  Table = "sessions"
	TableResponses Table = "session_responses"
)

// Advice explains what happens when the table fills up and what an operator can do about it.
func (t Table) Advice() (consequence, fix string) {
	switch t {
	case TableKeys:
		return "From 75% full, the client with the most keys gets 503 idempotency_share_exceeded for each write with a new Idempotency-Key.",
			"Send fewer writes with an Idempotency-Key, or give the nodes more memory. " +
				"You can also lower idempotency_window, but it must outlast every client's retries, or a write can be applied twice."
	case TableSessions:
		return "At 100%, a newly started balancer cannot open a session, so it cannot retry writes after a failover.",
			"Make sure that applications close their sessions, or run fewer balancers."
	}
	return "At 100%, writes with large responses fail with 503 deduplication_full.",
		"Return smaller responses from your routes, or give the nodes more memory."
}

// fillRatios returns the fraction of each table that is in use.
func (n *Node) fillRatios() map[Table]float64 {
	fill := n.state.FillRatios()
	return map[Table]float64{TableKeys: fill.Keys, TableSessions: fill.Sessions, TableResponses: fill.Responses}
}

// hasNearlyFullTable reports whether any table has reached NearlyFull.
func (n *Node) hasNearlyFullTable() bool {
	fill := n.state.FillRatios()
	return max(fill.Keys, fill.Sessions, fill.Responses) >= NearlyFull
}

// logTableUsage logs when a table becomes nearly full and when it recovers. reported tracks the
// tables that were last logged as nearly full.
func (n *Node) logTableUsage(reported map[Table]bool) {
	if len(reported) == 0 && !n.hasNearlyFullTable() {
		return
	}

	fill := n.fillRatios()
	for _, table := range slices.Sorted(maps.Keys(fill)) {
		fields := []zap.Field{zap.String("table", string(table)), zap.Int("percent", int(100*fill[table]))}
		switch {
		case fill[table] >= NearlyFull && !reported[table]:
			reported[table] = true
			consequence, fix := table.Advice()
			fields = append(fields, zap.String("consequence", consequence), zap.String("remedy", fix))
			n.log.Warn("deduplication table is nearly full", fields...)
		case fill[table] < NearlyFull-0.1 && reported[table]:
			// The hysteresis keeps a table near the threshold from flooding the log.
			delete(reported, table)
			n.log.Info("deduplication table has free space again", fields...)
		}
	}
}
