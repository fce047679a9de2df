package engine

import (
	"maps"
	"slices"

	"go.uber.org/zap"
)

// NearlyFull is the fill ratio at which a table is reported. It is below the 75% at which the heaviest
// client's idempotency keys start to be rejected. deploy/alerts.yml uses the same number.
const NearlyFull = 0.6

// Table names a table in which the cluster remembers writes, so that it can recognise their retries.
type Table string

// The tables, as the status, the metrics and the log name them.
const (
	TableKeys      Table = "idempotency_keys"
	TableSessions  Table = "sessions"
	TableResponses Table = "session_responses"
)

// Advice returns what happens when a table fills up, and what an operator can do about it.
func (t Table) Advice() (consequence, remedy string) {
	switch t {
	case TableKeys:
		return "From 75% full, the client with the most keys gets 503 idempotency_share_exceeded for each write with a new Idempotency-Key.",
			"Send fewer writes with an Idempotency-Key, lower idempotency_window, or give the nodes more memory."
	case TableSessions:
		return "At 100%, a newly started balancer cannot open a session, so it cannot retry writes after a failover.",
			"Make sure that applications close their sessions, or run fewer balancers."
	}
	return "At 100%, writes with large responses fail with 503 deduplication_full.",
		"Return smaller responses from your routes, or give the nodes more memory."
}

// tableFill returns the share of each table's room that is taken.
func (n *Node) tableFill() map[Table]float64 {
	fill := n.state.Fill()
	return map[Table]float64{TableKeys: fill.Keys, TableSessions: fill.Sessions, TableResponses: fill.Responses}
}

// hasNearlyFullTable reports whether any table has reached NearlyFull.
func (n *Node) hasNearlyFullTable() bool {
	fill := n.state.Fill()
	return max(fill.Keys, fill.Sessions, fill.Responses) >= NearlyFull
}

// logTables logs each table that has become nearly full, or has room again. reported has the tables
// that were last logged as nearly full.
func (n *Node) logTables(reported map[Table]bool) {
	if len(reported) == 0 && !n.hasNearlyFullTable() {
		return
	}
	fill := n.tableFill()
	for _, table := range slices.Sorted(maps.Keys(fill)) {
		fields := []zap.Field{zap.String("table", string(table)), zap.Int("percent", int(100*fill[table]))}
		switch {
		case fill[table] >= NearlyFull && !reported[table]:
			reported[table] = true
			consequence, remedy := table.Advice()
			fields = append(fields, zap.String("consequence", consequence), zap.String("remedy", remedy))
			n.log.Warn("deduplication table is nearly full", fields...)
		case fill[table] < NearlyFull-0.1 && reported[table]: // hysteresis keeps a table near the threshold from flooding the log
			delete(reported, table)
			n.log.Info("deduplication table has free space again", fields...)
		}
	}
}
