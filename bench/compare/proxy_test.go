package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

// A target that referred to a nonexistent workload would silently go unchecked.
func TestProxyBenchmarkChecksEachPerformanceGoalOnce(t *testing.T) {
	t.Parallel()
	seen, limited := map[string]bool{}, 0
	for _, p := range proxyTargets() {
		name := fmt.Sprintf("%s, %d", p.Name, p.Subject.Connections)
		if seen[name] {
			t.Errorf("comparison %q is defined twice", name)
		}
		seen[name] = true
		if p.AtLeast > 0 || p.AtMost > 0 {
			limited++
		}
	}

	if limited != len(minRatios()) {
		t.Errorf("%d comparisons have a performance goal, want %d", limited, len(minRatios()))
	}
}

func TestProxiesAreMeasuredInRotatingOrder(t *testing.T) {
	t.Parallel()
	all := []runningProxy{{addr: "a"}, {addr: "b"}, {addr: "c"}}

	var got []string
	for round := 1; round <= 3; round++ {
		order := ""
		for _, r := range rotated(all, round) {
			order += r.addr
		}
		got = append(got, order)
	}

	if fmt.Sprint(got) != "[bca cab abc]" {
		t.Errorf("order of the proxies in three rounds = %v, want [bca cab abc]", got)
	}
	if got := rotated(nil, 1); len(got) != 0 {
		t.Errorf("rotated(nil) = %v, want an empty slice", got)
	}
}

func TestWorkloadsSendValidRequests(t *testing.T) {
	t.Parallel()
	for _, w := range workloads() {
		got := make(chan string, 1)
		s := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body) // a short read fails the comparison below
			got <- r.Method + " " + r.URL.Path + " " + string(body)
			fmt.Fprint(out, benchmark.Value)
		}))
		defer s.Close()

		if err := w.stream(s.Listener.Addr().String(), 1).Once(); err != nil {
			t.Fatalf("%s: %v", w.name, err)
		}
		if sent, want := <-got, w.method+" "+w.path+" "+w.body; sent != want {
			t.Errorf("%s: server received %q, want %q", w.name, sent, want)
		}
	}
}

// Each config must list every backend, and route writes to the leader if there is one.
func TestProxyConfigsIncludeBackendsAndLeader(t *testing.T) {
	t.Parallel()
	s := proxyConfig{
		Listen:   "127.0.0.1:1",
		Backends: []backend{{"n1", "127.0.0.1:11", "127.0.0.1:21"}, {"n2", "127.0.0.1:12", "127.0.0.1:22"}},
	}

	for _, p := range competitors() {
		for _, leader := range []string{"", "127.0.0.1:12"} {
			s.Leader = leader
			text, err := render(p.config, s)
			if err != nil {
				t.Errorf("rendering the %s config: %v", p.name, err)
			}

			for _, want := range []string{"127.0.0.1:1", "127.0.0.1:11", "127.0.0.1:12"} {
				if !strings.Contains(text, want) {
					t.Errorf("the %s config for leader %q lacks the address %s:\n%s", p.name, leader, want, text)
				}
			}

			mark := map[string]string{haproxy: "use_backend leader", nginx: "upstream leader", caddy: "@write"}[p.name]
			if routed := strings.Contains(text, mark); routed != (leader != "") {
				t.Errorf("the %s config for leader %q contains the rule %q: got %t, want %t", p.name, leader, mark, routed, !routed)
			}
		}
	}
}

func TestProxyReportOmitsWhatWasNotMeasured(t *testing.T) {
	t.Parallel()
	w := workloads()[0]
	for perSecond, want := range map[float64]string{
		69: "|0.69|",
		71: "|0.71|",
	} {
		var rec benchmark.Recorder
		sample := benchmark.Sample{PerSecond: 100, CPUMicros: 20, P50: 1, P99: 2, P999: 3, RSS: 15, LoadCores: 1, ServerCores: 1}
		rec.Record(1, w.key(haproxy, 64), sample)
		sample.PerSecond, sample.CPUMicros, sample.RSS = perSecond, 18, 25
		rec.Record(1, w.key(dengineLB, 64), sample)

		out := proxyTables(benchmark.Result{Rows: rec.Rows(), Ratios: rec.Evaluate(proxyTargets())})
		for _, want := range []string{want, fmt.Sprintf("|%.0f (2.0)|100 (2.0)|", perSecond), "|18 (25)|20 (15)|"} {
			if !strings.Contains(out, want) {
				t.Errorf("tables do not contain %q:\n%s", want, out)
			}
		}
		for _, unwanted := range []string{"node-put", "Caddy", "16 clients"} {
			if strings.Contains(out, unwanted) {
				t.Errorf("tables mention %q, which was not measured:\n%s", unwanted, out)
			}
		}
	}
}
