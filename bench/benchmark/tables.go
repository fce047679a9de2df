package benchmark

import (
	"fmt"
	"slices"
	"strings"
)

// EventTable returns a table of Pause and Failed, with a row for each workload and system.
func (r Results) EventTable() string {
	s := Sheet{Counted: "events"}
	var rows [][]string
	for _, k := range r.Keys() {
		rows = append(rows, []string{k.Workload, k.System, s.Median(r.Figure(k, Pause), "ms"), s.Mean(r.Figure(k, Failed))})
	}
	return s.Table([]string{"event", "through", "pause", "failed per event"}, rows)
}

// AttackTable returns a table of how each attack affected the other clients.
func (r Results) AttackTable() string {
	var s Sheet
	var rows [][]string
	for _, k := range r.Keys() {
		rows = append(rows, []string{
			k.Workload, k.System, s.Mean(r.Figure(k, Requests)), s.Mean(r.Figure(k, Failed)),
			s.Median(r.Figure(k, CalmP99), "ms"), s.Median(r.Figure(k, P99), "ms"),
		})
	}
	return s.Table([]string{"attack", "through", "requests", "failed", "p99 without", "p99 during"}, rows)
}

// LoadTables returns a table of the targets, followed by one for each of the main metrics of a Sample.
// Each has one column per number of connections.
func (r Results) LoadTables() string {
	keys := r.Keys()
	precise := &Sheet{Precise: true}
	tables := []string{precise.pivot("figure", keys, func(k Key) string {
		cell := ""
		for _, m := range []Metric{Ratio, P999, Max, KeyBytes, ConnKiB, Fairness, LongestWait, HandOver} { // a target has one of these
			if _, unit, _ := strings.Cut(string(m), " "); k.System == "" {
				cell += precise.Median(r.Figure(k, m), unit)
			}
		}
		return cell
	})}

	for _, m := range []Metric{PerSecond, P99, CPUMicros, RSS, ConnKiB} {
		s, unit := new(Sheet), ""
		if m == PerSecond {
			unit = "/s"
		}
		tables = append(tables, s.pivot(string(m), keys, func(k Key) string { return s.Median(r.Figure(k, m), unit) }))
	}
	return strings.Join(slices.DeleteFunc(tables, func(t string) bool { return t == notMeasured }), "\n")
}

// pivot returns a table of the non-empty cells. corner is the text at its top left.
func (s *Sheet) pivot(corner string, keys []Key, cell func(Key) string) string {
	cells := map[Key]string{}
	var names []Key
	var counts []int
	for _, k := range keys {
		if cells[k] = cell(k); cells[k] != "" {
			counts = append(counts, k.Connections)
			k.Connections = 0
			names = append(names, k)
		}
	}
	counts = slices.Compact(slices.Sorted(slices.Values(counts)))

	header := []string{corner}
	for _, n := range counts {
		header = append(header, ClientsHeading(n))
	}
	var rows [][]string
	for _, k := range slices.Compact(names) {
		row := []string{strings.TrimPrefix(k.String(), ", ")}
		for _, k.Connections = range counts {
			row = append(row, cells[k])
		}
		rows = append(rows, row)
	}
	return s.Table(header, rows)
}

// ClientsHeading returns the column heading for n concurrent clients. Pass 0 for results that do
// not depend on the number of clients.
func ClientsHeading(n int) string {
	switch n {
	case 0:
		return "median"
	case 1:
		return "1 client"
	}
	return fmt.Sprintf("%d clients", n)
}
