package benchmark

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// OurProxy is the System of dengine-lb in the results of "make systems". Every other one is a
// configuration of HAProxy. There, a key's Endpoint is the service, and its Workload is the event.
const OurProxy = "dengine-lb"

// ServiceTable returns a table with a row for each service, event and proxy.
func (r Results) ServiceTable() string {
	s := Sheet{Counted: "events"}
	var rows [][]string
	for _, k := range r.keysByService() {
		rows = append(rows, []string{
			k.Endpoint, k.Workload, k.System, s.Median(r.Figure(k, Pause), "ms"), s.Mean(r.Figure(k, Failed)), s.Mean(r.Figure(k, Lost)),
		})
	}
	return s.Table([]string{"system", "event", "through", "pause", "failed writes", "lost writes"}, rows)
}

// ServiceSummary returns a table with a row for each of a service's events. Each cell has our figure,
// and the best that any of HAProxy's configurations achieved.
func (r Results) ServiceSummary(service string) string {
	s := Sheet{Counted: "events", HideRanges: true}
	keys := r.Keys()
	best := func(our Key, m Metric, value func(Figure) float64) (lowest Figure) {
		for _, k := range keys {
			isRival := k.Endpoint == our.Endpoint && k.Workload == our.Workload && k != our
			if f := r.Figure(k, m); isRival && (lowest.Count == 0 || value(f) < value(lowest)) {
				lowest = f
			}
		}
		return lowest
	}

	var rows [][]string
	for _, k := range keys {
		if k.Endpoint != service || k.System != OurProxy {
			continue
		}
		row := []string{k.Workload, s.Median(r.Figure(k, Pause), "ms") + " / " + s.Median(best(k, Pause, func(f Figure) float64 { return f.Median }), "ms")}
		for _, m := range []Metric{Failed, Lost} {
			row = append(row, s.Mean(r.Figure(k, m))+" / "+s.Mean(best(k, m, func(f Figure) float64 { return f.Mean })))
		}
		rows = append(rows, row)
	}
	return s.Table([]string{"`dengine-lb` / HAProxy", "pause", "failed writes", "lost writes"}, rows)
}

// MissedServiceTargets returns a line for each figure in which dengine-lb does worse than it should,
// compared with any of HAProxy's configurations. It judges pauses by their median, and writes by their mean.
func (r Results) MissedServiceTargets() (lines []string) {
	const (
		maxExtraPause       = 1000 // ms, compared with HAProxy
		maxEtcdRestartPause = 1000 // ms
	)

	for _, k := range r.keysByService() {
		missed := func(format string, args ...any) {
			lines = append(lines, k.Endpoint+", "+k.Workload+": "+fmt.Sprintf(format, args...))
		}
		our := k
		our.System = OurProxy
		pause := r.Figure(our, Pause).Median

		if k == our {
			isEtcd := k.Endpoint == "etcd" || k.Endpoint == "gateway"
			if isEtcd && strings.HasSuffix(k.Workload, "restart") && pause > maxEtcdRestartPause {
				missed("paused for %.0f ms, against a limit of %d", pause, maxEtcdRestartPause)
			}
			continue
		}

		if theirs := r.Figure(k, Pause).Median; pause > theirs+maxExtraPause {
			missed("paused for %.0f ms, against %.0f (%s)", pause, theirs, k.System)
		}
		for _, m := range []Metric{Failed, Lost} {
			if n, theirs := r.Figure(our, m).Mean, r.Figure(k, m).Mean; n > theirs {
				missed("%.1f writes %s, against %.1f (%s)", n, m, theirs, k.System)
			}
		}
	}
	return lines
}

func (r Results) keysByService() []Key {
	keys := r.Keys()
	slices.SortStableFunc(keys, func(a, b Key) int { return cmp.Compare(a.Endpoint, b.Endpoint) })
	return keys
}
