package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"go.yaml.in/yaml/v4"
)

// A series is one scraped sample, including the target labels configured in deploy/prometheus.yml.
type series struct {
	name   string
	labels map[string]string
	value  string
}

var (
	sampleRE = regexp.MustCompile(`(?m)^(\w+)(?:\{(.*)\})? (\S+)$`)
	labelRE  = regexp.MustCompile(`(\w+)="([^"]*)"`)
)

// scrape returns the series that Prometheus would store after scraping p.
func scrape(c *harness.Cluster, p *harness.Process) []series {
	targetLabels := map[string]string{"job": "dengine-node", "cluster": "main", "instance": p.Name}
	if p == c.LB {
		targetLabels["job"] = "dengine-lb"
	}

	resp, err := c.Try(http.MethodGet, "http://"+p.Health+"/metrics", "")
	if err != nil || resp.Status != http.StatusOK {
		return []series{{"up", targetLabels, "0"}}
	}

	out := []series{{"up", targetLabels, "1"}}
	for _, line := range sampleRE.FindAllStringSubmatch(resp.Body, -1) {
		labels := maps.Clone(targetLabels)
		for _, l := range labelRE.FindAllStringSubmatch(line[2], -1) {
			labels[l[1]] = l[2]
		}
		out = append(out, series{line[1], labels, line[3]})
	}
	return out
}

// alertsFile is the subset of deploy/alerts.yml that these tests use.
type alertsFile struct {
	Groups []struct {
		Rules []struct {
			Alert       string
			Expr        string
			Annotations map[string]string
		}
	}
}

func readAlerts(t *testing.T) (file alertsFile) {
	t.Helper()
	text, err := os.ReadFile("../../deploy/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}

	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatalf("parse alerts.yml: %v", err)
	}
	if len(file.Groups) == 0 {
		t.Fatal("alerts.yml has no rule groups")
	}
	return file
}

var (
	rangeRE         = regexp.MustCompile(`\[\$?\w+\]`)
	stringArgRE     = regexp.MustCompile(`, "[^"]*"`)
	groupingRE      = regexp.MustCompile(`\b(?:by|without|on) ?\(([^)]*)\)`)
	selectorRE      = regexp.MustCompile(`([a-z_]+)(?:\{([^}]*)\})?( *\()?`)
	matcherRE       = regexp.MustCompile(`(\w+)(=~|=)"([^"]*)"`)
	templateLabelRE = regexp.MustCompile(`\{\{ ?(?:\$labels\.)?(\w+) ?\}\}`)
	operators       = []string{"and", "or", "unless"}
)

// validateQuery returns an error if expr or its accompanying template refers to a metric or label
// that is not in all. It only understands the subset of PromQL used in deploy/.
func validateQuery(all []series, expr, template string) error {
	expr = rangeRE.ReplaceAllString(expr, "")
	expr = stringArgRE.ReplaceAllString(expr, "")
	var labels []string
	for _, m := range groupingRE.FindAllStringSubmatch(expr, -1) {
		labels = append(labels, strings.Fields(strings.ReplaceAll(m[1], ",", " "))...)
	}
	for _, m := range templateLabelRE.FindAllStringSubmatch(template, -1) {
		labels = append(labels, m[1])
	}

	known, metrics := make(map[string]bool), 0
	for _, m := range selectorRE.FindAllStringSubmatch(groupingRE.ReplaceAllString(expr, " "), -1) {
		if m[3] != "" || slices.Contains(operators, m[1]) {
			continue // function or operator, not a metric
		}
		metrics++
		matching := slices.DeleteFunc(slices.Clone(all), func(s series) bool { return s.name != m[1] })
		if len(matching) == 0 {
			return fmt.Errorf("there is no metric %s", m[1])
		}

		for _, want := range matcherRE.FindAllStringSubmatch(m[2], -1) {
			value := regexp.MustCompile("^(?:" + strings.ReplaceAll(want[3], "$cluster", "main") + ")$")
			if !slices.ContainsFunc(matching, func(s series) bool { return value.MatchString(s.labels[want[1]]) }) {
				return fmt.Errorf("%s never has %s", m[1], want[0])
			}
		}
		for l := range matching[0].labels {
			known[l] = true
		}
	}

	if metrics == 0 {
		return errors.New("the expression has no metric")
	}
	for _, l := range labels {
		if !known[l] {
			return fmt.Errorf("there is no label %s", l)
		}
	}
	return nil
}

// panel is the subset of a deploy/dashboard.json panel that these tests use.
type panel struct {
	Title, Description string
	Targets            []struct{ Expr, LegendFormat string }
}

func readPanels(t *testing.T) []panel {
	t.Helper()
	var dashboard struct{ Panels []panel }
	text, err := os.ReadFile("../../deploy/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}

	if err := json.Unmarshal(text, &dashboard); err != nil {
		t.Fatalf("parse dashboard.json: %v", err)
	}
	if len(dashboard.Panels) == 0 {
		t.Fatal("dashboard.json has no panels")
	}
	return dashboard.Panels
}

// Every metric and label used in deploy/ must be exported by a real cluster, and every alert must
// link to a runbook.
func TestDashboardAndAlertsUseExistingMetrics(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NodeArgs: stableLeaderArgs, TLS: true, Bank: true})
	c.Put("a", "v")
	c.Do(http.MethodPost, "http://"+c.LB.HTTP+"/swap/a", "w") // route metrics only appear after the first request
	var all []series
	for _, p := range c.All() {
		all = append(all, scrape(c, p)...)
	}

	for _, panel := range readPanels(t) {
		for _, target := range panel.Targets {
			if err := validateQuery(all, target.Expr, target.LegendFormat); err != nil {
				t.Errorf("panel %q: %v", panel.Title, err)
			}
		}
	}

	for _, rule := range readAlerts(t).Groups[0].Rules {
		if err := validateQuery(all, rule.Expr, rule.Annotations["summary"]); err != nil {
			t.Errorf("alert %s: %v", rule.Alert, err)
		}
		// TestLinksInInstalledDocsResolve checks that the section exists.
		if runbook := rule.Annotations["runbook"]; !strings.HasSuffix(runbook, "#"+strings.ToLower(rule.Alert)) {
			t.Errorf("%s: runbook = %q, want a link to a section named after the alert", rule.Alert, runbook)
		}
	}

	// Make sure that validateQuery catches mistakes.
	for query, want := range map[string]string{
		`rate(dengine_node_no_total[1m])`:                "no metric dengine_node_no_total",
		`sum by (color) (dengine_node_keys)`:             "no label color",
		`dengine_lb_requests_total{code="6xx"}`:          "never has",
		`up == 1 or max by (instance) (dengine_missing)`: "no metric dengine_missing",
	} {
		if err := validateQuery(all, query, ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("validateQuery(%s) = %v, want an error containing %q", query, err, want)
		}
	}
}

// Every alert needs a dashboard panel that mentions it and plots one of its metrics.
func TestEachAlertHasADashboardPanel(t *testing.T) {
	t.Parallel()
	metric := regexp.MustCompile(`\b(?:dengine_\w+|up)\b`)
	panels := readPanels(t)

	for _, rule := range readAlerts(t).Groups[0].Rules {
		i := slices.IndexFunc(panels, func(p panel) bool { return strings.Contains(p.Description, "Alert: "+rule.Alert+".") })
		if i < 0 {
			t.Errorf("no panel description mentions alert %s", rule.Alert)
			continue
		}
		plotted := metric.FindString(panels[i].Targets[0].Expr)
		if !slices.Contains(metric.FindAllString(rule.Expr, -1), plotted) {
			t.Errorf("dashboard panel %q plots the metric %s, want a metric used by its alert %s", panels[i].Title, plotted, rule.Alert)
		}
	}
}

// alertTimingTests is a promtool test file. It checks that the expiry alert fires during the last
// third of a 15-minute certificate's lifetime, and that the alerts for an unreachable leader, a
// security warning and an unresponsive member only fire if the condition persists. A missing leader
// fires DengineNoBackend for another service, but only DengineNoLeader for a dengine cluster.
const alertTimingTests = `
rule_files: [%s/alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'dengine_tls_expires_timestamp_seconds{file="node.crt"}', values: '900+0x15' }
      - { series: 'dengine_tls_renew_timestamp_seconds{file="node.crt"}', values: '600+0x15' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 13m, exp_samples: [{ labels: '{}', value: 1 }] }
  - interval: 1m
    input_series:
      - { series: 'dengine_lb_backend_up{cluster="main",instance="lb"}', values: '1+0x9' }
      - { series: 'dengine_lb_backend_leader{cluster="main",instance="lb"}', values: '1+0x4 0+0x4' }
      - { series: 'dengine_node_primary{cluster="main",instance="n1"}', values: '1+0x9' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 4m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertname="DengineNoBackend",alertstate="firing"})', eval_time: 7m, exp_samples: [{ labels: '{}', value: 1 }] }
  - interval: 1m
    input_series:
      - { series: 'dengine_lb_backend_up{cluster="postgres",instance="lb"}', values: '1+0x9' }
      - { series: 'dengine_lb_backend_leader{cluster="postgres",instance="lb"}', values: '1+0x4 0+0x4' }
      - { series: 'dengine_lb_backend_up{cluster="main",instance="lb"}', values: '1+0x9' }
      - { series: 'dengine_lb_backend_leader{cluster="main",instance="lb"}', values: '1+0x4 0+0x4' }
      - { series: 'dengine_node_primary{cluster="main",instance="n1"}', values: '1+0x4 0+0x4' }
      - { series: 'up{job="dengine-node",cluster="main",instance="n1"}', values: '1+0x9' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 4m, exp_samples: [] }
      - expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})'
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="DengineNoBackend",cluster="postgres"}', value: 1 }
          - { labels: '{alertname="DengineNoLeader",cluster="main"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'dengine_security_warnings', values: '0 1 0 1+0x10' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 2m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: [{ labels: '{}', value: 1 }] }
  - interval: 1m
    input_series:
      - { series: 'dengine_node_peer_last_contact_seconds{peer="n4"}', values: '0+60x15' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="DengineMemberGone"})', eval_time: 9m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertname="DengineMemberGone"})', eval_time: 12m, exp_samples: [{ labels: '{}', value: 1 }] }
  - interval: 1m
    input_series:
      - { series: 'dengine_node_failing_tasks', values: '0 1 0 1+0x5' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 2m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertname="DengineTaskFails",alertstate="firing"})', eval_time: 5m, exp_samples: [{ labels: '{}', value: 1 }] }
`

// Use promtool to validate the alert rules and dashboard queries, and to replay the recorded
// incidents. Each fault must fire the expected alerts, and a rolling restart must fire none.
func TestAlertsFireOnRecordedIncidents(t *testing.T) {
	t.Parallel()
	promtool, err := harness.LookPath("promtool")
	if err != nil {
		harness.Skip(t, err)
	}
	deploy, err := filepath.Abs("../../deploy")
	if err != nil {
		t.Fatal(err)
	}

	queries := "groups:\n- name: dashboard\n  rules:\n"
	for _, panel := range readPanels(t) {
		for i, target := range panel.Targets {
			queries += fmt.Sprintf("  - { record: panel, labels: { is: %q }, expr: %q }\n",
				fmt.Sprint(panel.Title, i), expandVariables(target.Expr))
		}
	}
	file := filepath.Join(t.TempDir(), "dashboard.yml")
	if err := os.WriteFile(file, []byte(queries), 0o600); err != nil {
		t.Fatal(err)
	}

	timingFile := filepath.Join(t.TempDir(), "renewal.yml")
	if err := os.WriteFile(timingFile, fmt.Appendf(nil, alertTimingTests, deploy), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, args := range [][]string{
		{"check", "config", "prometheus.yml"},
		{"check", "rules", file},
		{"test", "rules", "alerts_test.yml", timingFile},
	} {
		cmd := exec.Command(promtool, args...)
		cmd.Dir = deploy
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %v: %v\n%s", args, err, out)
		}
	}
}

// expandVariables replaces the dashboard's variables in a query, as Grafana would.
func expandVariables(expr string) string {
	return strings.NewReplacer("$cluster", "main", "$__rate_interval", "1m").Replace(expr)
}

// tileTests is a promtool test for the queries of the Leader and Failed requests tiles. The cluster
// has a leader and traffic for two minutes, and then neither.
const tileTests = `
tests:
  - interval: 15s
    input_series:
      - { series: 'dengine_node_primary{cluster="main",instance="n1"}', values: '1+0x8 0+0x8' }
      - { series: 'dengine_lb_requests_total{cluster="main",code="2xx"}', values: '0+15x8 120+0x8' }
      - { series: 'dengine_lb_requests_total{cluster="main",code="5xx"}', values: '0+15x8 120+0x8' }
    promql_expr_test:
      - { expr: %[1]q, eval_time: 2m, exp_samples: [{ labels: 'dengine_node_primary{cluster="main",instance="n1"}', value: 1 }] }
      - { expr: %[1]q, eval_time: 4m, exp_samples: [{ labels: '{instance="No leader"}', value: 0 }] }
      - { expr: %[2]q, eval_time: 2m, exp_samples: [{ labels: '{}', value: 0.5 }] }
      - { expr: %[2]q, eval_time: 4m, exp_samples: [{ labels: '{}', value: 0 }] }
`

func TestDashboardShowsValuesForIdleOrLeaderlessCluster(t *testing.T) {
	t.Parallel()
	promtool, err := harness.LookPath("promtool")
	if err != nil {
		harness.Skip(t, err)
	}

	queries := make(map[string]string)
	for _, panel := range readPanels(t) {
		if len(panel.Targets) > 0 {
			queries[panel.Title] = expandVariables(panel.Targets[0].Expr)
		}
	}
	file := filepath.Join(t.TempDir(), "tiles.yml")
	tests := fmt.Appendf(nil, tileTests, queries["Leader"], queries["Failed requests"])
	if err := os.WriteFile(file, tests, 0o600); err != nil {
		t.Fatal(err)
	}

	if out, err := exec.Command(promtool, "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}
