package main

import (
	"fmt"
	"slices"

	"github.com/dengine/dengine/bench/benchmark"
)

// A series describes a bar that appears in every panel of a chart.
type series struct {
	label     string
	key       benchmark.Key
	highlight bool
}

// throughputPanel returns a panel showing the throughput of each series that was measured.
func throughputPanel(r benchmark.Result, title string, all []series) benchmark.Panel {
	panel := benchmark.Panel{Title: title}
	for _, s := range all {
		row := findRow(r, s.key)
		if row == nil {
			continue
		}
		panel.Bars = append(panel.Bars, benchmark.Bar{
			Label: s.label, Value: row.PerSecond, Text: fmt.Sprintf("%.0f", row.PerSecond), Highlight: s.highlight,
		})
	}
	return panel
}

// findRow returns the row for k, or nil if it was not measured.
func findRow(r benchmark.Result, k benchmark.Key) *benchmark.Row {
	i := slices.IndexFunc(r.Rows, func(row benchmark.Row) bool { return row.Key == k })
	if i < 0 {
		return nil
	}
	return &r.Rows[i]
}

// Labels for dengine's bars. They make it clear which results bypass the balancer.
const (
	directLabel   = "dengine, without balancer"
	balancedLabel = "dengine, through balancer"
)

func writeChart(r benchmark.Result) benchmark.Chart {
	chart := benchmark.Chart{Title: "Server capacity: durable writes per second (more is better)"}
	for _, n := range []int{1, 16, 64, 256} {
		chart.Panels = append(chart.Panels, throughputPanel(r, benchmark.ClientsHeading(n), []series{
			{directLabel, writeKey("dengine", atLeader, n), true},
			{balancedLabel, writeKey("dengine", atBalancer, n), true},
			{"etcd", writeKey("etcd", atLeader, n), false},
		}))
	}
	return chart
}

func readChart(r benchmark.Result) benchmark.Chart {
	chart := benchmark.Chart{Title: "Server capacity: linearizable reads/s at three nodes (more is better)"}
	for _, n := range readerCounts {
		chart.Panels = append(chart.Panels, throughputPanel(r, benchmark.ClientsHeading(n), []series{
			{directLabel, readKey("linearizable", atAll, n), true},
			{balancedLabel, readKey("linearizable", atBalancer, n), true},
			{"etcd", etcdKey("linearizable", atAll, n), false},
		}))
	}
	return chart
}

func proxyChart(r benchmark.Result) benchmark.Chart {
	chart := benchmark.Chart{
		Title: fmt.Sprintf("Requests per second through a proxy, %d clients (more is better)", defaultConnections),
	}
	for _, w := range workloads() {
		if w.tls { // not all proxies are measured with TLS
			continue
		}
		all := []series{{"dengine-lb", w.key(dengineLB, defaultConnections), true}}
		for _, competitor := range competitors() {
			all = append(all, series{competitor.displayName, w.key(competitor.name, defaultConnections), false})
		}
		chart.Panels = append(chart.Panels, throughputPanel(r, w.name+", "+w.servers, all))
	}
	return chart
}
