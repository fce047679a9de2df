package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/failover"
)

// A reader returns the named benchmark's stored results.
type reader func(name string) benchmark.Results

// docTables returns the tables for the markers in the docs, keyed by name.
func docTables(read reader) map[string]string {
	faults, clients, systems := read("failover"), read("clients"), read("systems")
	return map[string]string{
		"headline-failovers": failoverTable(faults, &benchmark.Sheet{HideRanges: true},
			[]label{leaderFaults[0], leaderFaults[1]},
			[]label{{"dengine", "dengine"}, {"etcd", "etcd, default timeouts"}, {"etcd-100ms", "etcd, 100 ms timeout"}}),
		"headline-clients": headlineClients(clients),

		"failovers": failoverTable(faults, new(benchmark.Sheet), leaderFaults, frontends()),
		"large":     largeTable(faults, read("scale")),
		"clients":   clientTable(clients, read("slow-fsync/clients")),
		"documents": documentTable(clients),
		"watchers":  watcherTable(clients),
		"slower":    slowerSizes(clients),
		"proxy":     proxyTable(read("proxy")),
		"relay":     relayTable(read("proxy")),
		"idle":      idleTable(read("proxy")),
		"restart":   restartTable(read("restart")),
		"etcd":      systems.ServiceSummary("etcd"),
		"redis":     systems.ServiceSummary("redis"),
		"patroni":   systems.ServiceSummary("patroni"),
	}
}

// pages returns the full tables in bench/results, keyed by file name.
func pages(read reader) map[string]string {
	page := func(command, tables string) string {
		return fmt.Sprintf("# `%s`\n\nTimes, rates and ratios are medians, with their range. Counts of requests are means. "+
			"The JSON file has each round.\n\n%s", command, tables)
	}

	out := map[string]string{
		"failover.md":           page("make failover", allFaultsTable(read("failover"))),
		"hostile.md":            page("make hostile", read("hostile").AttackTable()),
		"systems.md":            page("make systems", systemsTables(read("systems"))),
		"slow-fsync/clients.md": page("bench/slow-fsync.sh 5", read("slow-fsync/clients").LoadTables()),
	}
	for _, name := range []string{"clients", "proxy", "reads", "writes", "transactions", "scale"} {
		out[name+".md"] = page("make bench ONLY="+name, read(name).LoadTables())
	}
	return out
}

// A label is a name in the results and its text for readers.
type label struct{ name, text string }

// leaderFaults lists the faults that the docs and the chart show.
var leaderFaults = []label{
	{"kill-leader", "process killed"}, {"dead-host", "host dead"}, {"stop-leader", "process hangs"}, {"term-leader", "clean shutdown"},
}

func frontends() (out []label) {
	for _, f := range failover.Frontends() {
		out = append(out, label{f.Name, f.Label})
	}
	return out
}

// failoverTable returns the pause and the failed requests for each frontend and fault.
func failoverTable(r benchmark.Results, s *benchmark.Sheet, faults, frontends []label) string {
	s.Counted = "faults"
	header := []string{""}
	for _, fault := range faults {
		header = append(header, fault.text)
	}

	var rows [][]string
	for _, frontend := range frontends {
		row := []string{frontend.text}
		for _, fault := range faults {
			k := benchmark.Key{System: frontend.name, Workload: fault.name}
			cell := s.Median(r.Figure(k, benchmark.Pause), "ms")
			if cell != "" {
				cell += ", " + s.Mean(r.Figure(k, benchmark.Failed)) + " failed"
			}
			row = append(row, cell)
		}
		rows = append(rows, row)
	}
	return s.Table(header, rows)
}

func allFaultsTable(r benchmark.Results) string {
	s := benchmark.Sheet{Counted: "faults"}
	var rows [][]string
	for _, k := range r.Keys() {
		pause := r.Figure(k, benchmark.Pause)
		rows = append(rows, []string{
			k.Workload, k.System, fmt.Sprint(pause.Count), s.Median(pause, "ms"),
			s.Mean(r.Figure(k, benchmark.Failed)), s.Mean(r.Figure(k, benchmark.Lost)), s.Mean(r.Figure(k, benchmark.Doubled)),
			failover.FormatMillis(r.Figure(k, benchmark.Max).Highest),
		})
	}
	return s.Table([]string{"fault", "through", "faults", "pause", "failed", "lost", "doubled", "slowest request"}, rows)
}

// systemsTables returns the figures for every proxy, followed by the targets that dengine-lb misses.
func systemsTables(r benchmark.Results) string {
	missed := r.MissedServiceTargets()
	if len(missed) == 0 {
		return r.ServiceTable()
	}
	return r.ServiceTable() + "\n## Missed targets\n\n- " + strings.Join(missed, "\n- ") + "\n"
}

// largeTable returns the figures for a million keys.
func largeTable(faults, scale benchmark.Results) string {
	var s benchmark.Sheet
	var rows [][]string
	for _, l := range []label{
		{"writes at a steady rate, 1000000 keys: slowest", "slowest write"},
		{"writes at a steady rate, snapshots beside, 1000000 keys: slowest", "slowest write during snapshots"},
		{"restart from the log to ready, 1000000 keys", "restart from the log"},
		{"restart from a snapshot to ready, 1000000 keys", "restart from a snapshot"},
	} {
		rows = append(rows, []string{l.text, s.Median(scale.Figure(benchmark.Key{Workload: l.name}, benchmark.Max), "ms")})
	}
	if f := faults.Figure(benchmark.Key{System: "dengine", Workload: "kill-large"}, benchmark.Pause); f.Count > 0 {
		rows = append(rows, []string{"pause when the leader is killed", s.Median(f, "ms")})
	}
	return s.Table([]string{"with a million keys", ""}, rows)
}

// ratios returns a cell for each number of clients.
func ratios(s *benchmark.Sheet, r benchmark.Results, name string, clients ...int) (cells []string) {
	for _, n := range clients {
		cells = append(cells, s.Median(r.Figure(benchmark.Key{Workload: name, Connections: n}, benchmark.Ratio), ""))
	}
	return cells
}

// These follow an operation's name in the names of its ratios.
const (
	sharedClient    = ", one shared client / etcd"
	separateClients = ", separate clients / etcd's"
)

var headlineOps = []label{{"get", "linearizable reads"}, {"put", "writes"}, {"lock", "uncontended locks"}}

func headlineClients(r benchmark.Results) string {
	s := &benchmark.Sheet{HideRanges: true}
	var rows [][]string
	for _, op := range slices.Insert(slices.Clone(headlineOps), 2, headlineDocuments...) {
		if cells := ratios(s, r, op.name+sharedClient, 1, 64); cells[1] != "" {
			rows = append(rows, slices.Concat([]string{op.text}, cells, []string{""}))
		}
	}

	// The other rows are better if they are higher, so this one shows speed instead of delay.
	a := audiences[0]
	delay := r.Figure(benchmark.Key{Workload: a.name + watchDelay, Connections: a.watchers}, benchmark.Ratio)
	delay.Median = 1 / delay.Median
	rows = append(rows, []string{"watching a prefix", "", "", s.Median(delay, "")})
	return s.Table([]string{"", "one goroutine", "64 sharing a client", "1,000 watchers"}, rows)
}

// These follow an audience's name in the names of its ratios.
const (
	watchDelay = ", delay / etcd's"
	watchCPU   = ", CPU / etcd's"
)

var audiences = []struct {
	label
	watchers int
}{
	{label{"watch one prefix, 3 writes/s", "1,000 of one prefix, 3 writes/s"}, 1000},
	{label{"watch one prefix, 10 writes/s", "200 of one prefix, 10 writes/s"}, 200},
	{label{"watch one prefix, 200 writes/s", "8 of one prefix, 200 writes/s"}, 8},
	{label{"watch a prefix each, 100 writes/s", "200 with a prefix each, 100 writes/s"}, 200},
}

func watcherTable(r benchmark.Results) string {
	s := &benchmark.Sheet{Precise: true}
	var rows [][]string
	for _, a := range audiences {
		rows = append(rows, slices.Concat([]string{a.text}, ratios(s, r, a.name+watchDelay, a.watchers), ratios(s, r, a.name+watchCPU, a.watchers)))
	}
	return s.Table([]string{"watchers", "delay", "CPU time"}, rows)
}

var headlineDocuments = []label{{"get-json-4kB", "reads of a 4 kB document"}, {"put-json-4kB", "writes of a 4 kB document"}}

// valueSizes lists the sizes that are both read and written. Each name follows "get-" or "put-".
var valueSizes = []struct {
	label
	callers int
}{
	{label{"json-256B", "256 B"}, 64}, {label{"json-1.5kB", "1.5 kB"}, 64}, {label{"json-4kB", "4 kB"}, 1}, {label{"json-4kB", "4 kB"}, 64},
	{label{"json-16kB", "16 kB"}, 64}, {label{"json-100kB", "100 kB"}, 16}, {label{"1MB", "1 MB"}, 1},
}

func goroutines(n int) string {
	if n == 1 {
		return "one goroutine"
	}
	return fmt.Sprint(n, " goroutines")
}

func documentTable(r benchmark.Results) string {
	s := new(benchmark.Sheet)
	var rows [][]string
	for _, size := range valueSizes {
		rows = append(rows, slices.Concat([]string{size.text + ", " + goroutines(size.callers)},
			ratios(s, r, "get-"+size.name+sharedClient, size.callers), ratios(s, r, "put-"+size.name+sharedClient, size.callers)))
	}
	return s.Table([]string{"", "reads", "writes"}, rows)
}

// slowerSizes returns a sentence that lists every size at which etcd's median rate is higher.
func slowerSizes(r benchmark.Results) string {
	var slower []string
	for _, op := range []label{{"get-", "reads"}, {"put-", "writes"}} {
		for _, size := range valueSizes {
			f := r.Figure(benchmark.Key{Workload: op.name + size.name + sharedClient, Connections: size.callers}, benchmark.Ratio)
			if f.Count > 0 && f.Median < 1 {
				slower = append(slower, fmt.Sprintf("%s of %s from %s", op.text, size.text, goroutines(size.callers)))
			}
		}
	}

	if len(slower) == 0 {
		return "etcd is not faster at any size that we measure.\n"
	}
	return "etcd is faster at " + strings.Join(slower, ", and ") + ".\n"
}

func clientTable(r, slowFsync benchmark.Results) string {
	s := new(benchmark.Sheet)
	row := func(r benchmark.Results, op label) []string {
		return slices.Concat([]string{op.text}, ratios(s, r, op.name+sharedClient, 1, 64, 256), ratios(s, r, op.name+separateClients, 64))
	}

	var rows [][]string
	for _, op := range slices.Concat(headlineOps, []label{
		{"contended lock", "one contended lock"}, {"compare-and-swap", "compare-and-swap"},
		{"get-1MB", "reads of 1 MB"}, {"put-1MB", "writes of 1 MB"},
	}) {
		rows = append(rows, row(r, op))
	}
	rows = append(rows, row(slowFsync, label{"put", "writes, with 5 ms added to every fsync"}))
	return s.Table([]string{"", "one goroutine", "64 sharing a client", "256 sharing a client", "64 separate clients"}, rows)
}

func proxyTable(r benchmark.Results) string {
	s := new(benchmark.Sheet)
	var rows [][]string
	for _, w := range []label{
		{"GET a key from three nodes", "reads from nodes"}, {"PUT 256 B from three nodes", "writes to nodes"},
		{"GET 16 B from three plain servers", "ordinary HTTP servers"},
		{"GET 16 B over HTTPS from three plain servers", "the same, over HTTPS"},
	} {
		rows = append(rows, append([]string{w.text}, ratios(s, r, w.name+": requests/s, dengine / HAProxy", 1, 64, 256, 1024)...))
	}
	return s.Table([]string{"", "1 client", "64", "256", "1,024"}, rows)
}

// relayTable returns the balancer's CPU time as a multiple of HAProxy's.
func relayTable(r benchmark.Results) string {
	s := new(benchmark.Sheet)
	var rows [][]string
	for _, w := range []label{
		{"TCP, GET 256 B from Redis", "`--tcp`, Redis GETs"}, {"TCP, 16 GETs at once from Redis", "`--tcp`, pipelines of 16"},
		{"TCP, GET 1 MB from Redis", "`--tcp`, 1 MB values"}, {"TCP, a connection per GET from Redis", "`--tcp`, short connections"},
		{"GET 20,000 chunks of 100 B from one server", "a response in chunks of 100 B"},
	} {
		rows = append(rows, append([]string{w.text}, ratios(s, r, w.name+": CPU µs/request, dengine / HAProxy", 1, 64)...))
	}
	return s.Table([]string{"", "1 client", "64"}, rows)
}

func idleTable(r benchmark.Results) string {
	s := new(benchmark.Sheet)
	var rows [][]string
	for _, name := range []string{"idle TCP connection", "quiet event stream", "quiet WebSocket"} {
		row := []string{name}
		for _, system := range []string{"dengine", "haproxy"} {
			row = append(row, s.Median(r.Figure(benchmark.Key{System: system, Workload: name, Connections: 1000}, benchmark.ConnKiB), "KiB"))
		}
		rows = append(rows, row)
	}
	return s.Table([]string{"", "dengine-lb", "HAProxy"}, rows)
}

func restartTable(r benchmark.Results) string {
	s := benchmark.Sheet{Counted: "upgrades"}
	var rows [][]string
	for _, k := range r.Keys() {
		total := func(m benchmark.Metric) float64 { f := r.Figure(k, m); return f.Mean * float64(f.Count) }
		wait := r.Figure(k, benchmark.Pause)
		rows = append(rows, []string{
			k.System, fmt.Sprintf("%.0f of %.0f", total(benchmark.Failed), total(benchmark.Requests)), s.Median(wait, "ms"),
			fmt.Sprintf("%.0f of %d", total(benchmark.Upload), wait.Count), fmt.Sprintf("%.0f of %d", total(benchmark.WebSocket), wait.Count),
		})
	}
	return s.Table([]string{"balancer", "failed short requests", "longest wait", "uploads completed", "WebSockets still open"}, rows)
}
