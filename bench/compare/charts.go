package main

import (
	"fmt"
	"slices"

	"github.com/dengine/dengine/bench/benchmark"
)

// A series describes a bar that appears in every panel of a chart.
type series struct {
	label  string
	key    benchmark.Key
	isOurs bool
}

// throughputPanel returns a panel showing the throughput of each series that was measured.
func speedPanel(r benchmark.Result, title string, all []series) benchmark.Panel {
	panel := benchmark.Panel{Title: title}
	for _, s := range all {
		row := findRow(r, s.key)
		if row == nil {
			continue
		}
		panel.Bars = append(panel.Bars, benchmark.Bar{
			Label: s.label, Value: row.PerSecond, Text: fmt.Sprintf("%.0f", row.PerSecond), IsOurs: s.isOurs,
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
		chart.Panels = append(chart.Panels, speedPanel(r, benchmark.ClientsHeading(n), []series{
			{directLabel, writeKey(storeSystem(bestStore), atLeader, n), true},
			{balancedLabel, writeKey(storeSystem(bestStore), atBalancer, n), true},
			{"etcd", writeKey("etcd", atLeader, n), false},
		}))
	}
	return chart
}

func readChart(r benchmark.Result) benchmark.Chart {
	chart := benchmark.Chart{Title: "Server capacity: linearizable reads/s at three nodes (more is better)"}
	for _, n := range readers {
		chart.Panels = append(chart.Panels, speedPanel(r, benchmark.ClientsHeading(n), []series{
			{directLabel, readKey("linearizable", atAll, n), true},
			{balancedLabel, readKey("linearizable", atBalancer, n), true},
			{"etcd", etcdKey("linearizable", atAll, n), false},
		}))
	}
	return chart
}

func proxyChart(r benchmark.Result) benchmark.Chart {
	chart := benchmark.Chart{
		Title: fmt.Sprintf("Requests per second through a proxy, %d clients (more is better)", usualConnections),
	}
	for _, w := range workloads() {
		if w.tls { // not all proxies are measured with TLS
			continue
		}
		all := []series{{"dengine-lb", w.key(ours, usualConnections), true}}
		for _, rival := range rivals() {
			all = append(all, series{rival.people, w.key(rival.name, usualConnections), false})
		}
		chart.Panels = append(chart.Panels, speedPanel(r, w.what+", "+w.servers, all))
	}
	return chart
}
