package main

import (
	"strings"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/failover"
)

// charts returns the charts in bench/results, keyed by file name.
func charts(read reader) map[string]string {
	return map[string]string{
		"failover.svg": failoverChart(read("failover")),
		"hostile.svg":  hostileChart(read("hostile")),
		"proxy.svg":    proxyChart(read("proxy")),
		"writes.svg": capacityChart(read("writes"), "Server capacity: durable writes per second (more is better)",
			"writes", "the leader", 1, 16, 64, 256),
		"reads.svg": capacityChart(read("reads"), "Server capacity: linearizable reads/s at three nodes (more is better)",
			"linearizable", "all three", 64, 256),
	}
}

// A drawing is a chart that is being filled with one benchmark's figures.
type drawing struct {
	chart
	results benchmark.Results
	sheet   benchmark.Sheet
}

func newDrawing(r benchmark.Results, title string) *drawing {
	return &drawing{chart: chart{Title: title}, results: r, sheet: benchmark.Sheet{HideRanges: true}}
}

func (d *drawing) addPanel(title string) { d.Panels = append(d.Panels, panel{Title: title}) }

// addBar adds a figure to the last panel, if it has been measured.
func (d *drawing) addBar(label string, k benchmark.Key, m benchmark.Metric) {
	f := d.results.Figure(k, m)
	if f.Count == 0 {
		return
	}

	b := bar{Label: label, Value: f.Median, Highlight: strings.HasPrefix(k.System, "dengine")}
	switch m {
	case benchmark.Failed:
		b.Value, b.Text = f.Mean, d.sheet.Mean(f)
	case benchmark.PerSecond:
		b.Text = d.sheet.Median(f, "/s")
	default:
		b.Text = d.sheet.Median(f, "ms")
	}
	last := &d.Panels[len(d.Panels)-1]
	last.Bars = append(last.Bars, b)
}

// addFrontends adds a panel with a bar for each frontend.
func (d *drawing) addFrontends(title, workload string, m benchmark.Metric) {
	d.addPanel(title)
	for _, f := range frontends() {
		d.addBar(f.text, benchmark.Key{System: f.name, Workload: workload}, m)
	}
}

func (d *drawing) finish() string {
	d.Notes = strings.SplitAfter(d.sheet.Caption(), ". ")
	return d.SVG()
}

func failoverChart(r benchmark.Results) string {
	d := newDrawing(r, "What clients see when the leader fails, at 400 writes per second (less is better)")
	d.sheet.Counted = "faults"
	for _, fault := range leaderFaults {
		d.addFrontends(fault.text+": median time without a write", fault.name, benchmark.Pause)
		d.addFrontends(fault.text+": failed requests for each fault", fault.name, benchmark.Failed)
	}
	return d.finish()
}

func hostileChart(r benchmark.Results) string {
	d := newDrawing(r, "p99 of the other clients while one client attacks (less is better)")
	for _, attack := range failover.Attacks() {
		d.addFrontends(attack.Description, attack.Name, benchmark.P99)
	}
	return d.finish()
}

// capacityChart compares dengine with etcd at an endpoint, and with its own balancer.
func capacityChart(r benchmark.Results, title, workload, endpoint string, clients ...int) string {
	d := newDrawing(r, title)
	for _, n := range clients {
		add := func(label, system, endpoint string) {
			d.addBar(label, benchmark.Key{System: system, Workload: workload, Endpoint: endpoint, Connections: n}, benchmark.PerSecond)
		}
		d.addPanel(benchmark.ClientsHeading(n))
		add("dengine, without balancer", "dengine", endpoint)
		add("dengine, through balancer", "dengine", "the balancer")
		add("etcd", "etcd", endpoint)
	}
	return d.finish()
}

func proxyChart(r benchmark.Results) string {
	d := newDrawing(r, "Requests per second through a proxy, 64 clients (more is better)")
	for _, k := range []benchmark.Key{
		{Workload: "GET 16 B", Endpoint: "three plain servers"},
		{Workload: "GET a key", Endpoint: "three nodes"},
		{Workload: "PUT 256 B", Endpoint: "three nodes"},
	} {
		d.addPanel(k.Workload + ", " + k.Endpoint)
		for _, proxy := range []label{{"dengine", "dengine-lb"}, {"haproxy", "HAProxy"}, {"nginx", "nginx"}, {"caddy", "Caddy"}} {
			k.System, k.Connections = proxy.name, 64
			d.addBar(proxy.text, k, benchmark.PerSecond)
		}
	}
	return d.finish()
}
