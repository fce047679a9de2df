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
