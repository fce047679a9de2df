package e2e

import (
	"fmt"
	"maps"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/harness"
)

// An incident describes a fault to inject and the alerts that should be firing by the end of the
// recording.
type incident struct {
	name       string
	options    harness.Options
	writeRate  int // writes per second
	diskKiB    int // if nonzero, n1 runs on a disk of this size
	inject     func(c *harness.Cluster, r *recording)
	wantAlerts []string
}

var incidents = []incident{
	{name: "the majority is lost", writeRate: 20, options: harness.Options{LBArgs: []string{"--hold-timeout", "5s"}},
		inject: func(c *harness.Cluster, _ *recording) {
			for _, p := range c.Followers() {
				p.Kill()
			}
		}, wantAlerts: []string{"DengineNoLeader", "DengineDown", "DengineRequestsFail"}},
	{name: "a follower lags, since the others do not reach it", writeRate: 50, options: harness.Options{Relays: true},
		inject: func(c *harness.Cluster, _ *recording) {
			c.Net.Sever(c.Net.NodeLinks(c.Followers()[0].Name)...)
		}, wantAlerts: []string{"DengineFollowerLags"}},
	{name: "a disk is slow", writeRate: 50, options: harness.Options{Faults: true}, inject: func(c *harness.Cluster, _ *recording) {
		c.Followers()[0].InjectFault("slow 100ms")
	}, wantAlerts: []string{"DengineDiskSlow"}},
	{name: "a disk is nearly full", writeRate: 5, diskKiB: 256 << 10, wantAlerts: []string{"DengineDiskNearlyFull"}},
	{name: "the quota is nearly full", options: harness.Options{NodeArgs: []string{"--max-data-bytes", "1MiB"}},
		inject: func(c *harness.Cluster, _ *recording) {
			c.Put("large", strings.Repeat("v", 850<<10))
		}, wantAlerts: []string{"DengineQuotaNearlyFull"}},
	{name: "the table of idempotency keys is nearly full", options: harness.Options{NodeEnv: []string{"GOMEMLIMIT=64MiB"}},
		inject: func(c *harness.Cluster, _ *recording) {
			for i := range 5200 { // each entry uses 527 bytes of the 4 MiB table
				c.Do("PUT", "http://"+c.Frontend+"/kv/a", "v", fmt.Sprintf("Idempotency-Key: %0255d", i))
			}
		}, wantAlerts: []string{"DengineTableNearlyFull"}},
	{name: "the balancer has no backend", inject: func(c *harness.Cluster, _ *recording) {
		for _, p := range c.Nodes {
			p.Kill()
		}
	}, wantAlerts: []string{"DengineNoBackend", "DengineNoLeader", "DengineDown"}},
	{name: "two clusters have a leader", writeRate: 20, inject: func(c *harness.Cluster, _ *recording) {
		p := c.Followers()[0]
		p.Kill()
		p.Dir += "-new"
		p.Configure(p.Name, p.Advertised) // omit the other nodes so that it forms its own cluster
		p.Start()
	}, wantAlerts: []string{"DengineTwoClusters", "DengineFollowerLags"}},
	{name: "certificates expire soon", options: harness.Options{TLS: true}, inject: func(c *harness.Cluster, _ *recording) {
		const age = 340 * 24 * time.Hour // certificates are valid for 365 days
		c.RotateCerts(time.Now().Add(-age), false)
	}, wantAlerts: []string{"DengineCertificateExpires"}},
	{name: "a rolling restart", writeRate: 20, inject: func(c *harness.Cluster, r *recording) {
		for _, p := range append(c.Nodes, c.LB) {
			p.Stop()
			r.waitForScrapes(2)
			p.Start()
			c.WaitReady()
			r.waitForScrapes(1)
		}
	}},
}

const (
	scrapeInterval     = 15 * time.Second // matches deploy/prometheus.yml
	totalScrapes       = 24
	scrapesBeforeFault = 4
)

// TestRecordAlerts regenerates deploy/alerts_test.yml. Run it after changing an alert or a metric
// that an alert depends on. Existing recordings are kept for any subtests that are filtered out.
func TestRecordAlerts(t *testing.T) {
	if os.Getenv("DENGINE_TEST_RECORD_ALERTS") == "" {
		t.Skip("takes six minutes and rewrites a file; see CONTRIBUTING.md for how to run it")
	}

	parts := make([]string, len(incidents))
	t.Run("clusters", func(t *testing.T) {
		for i, inc := range incidents {
			t.Run(inc.name, func(t *testing.T) {
				t.Parallel()
				parts[i] = inc.record(t)
			})
		}
	})

	old, err := os.ReadFile("../../deploy/alerts_test.yml")
	if err != nil {
		t.Fatal(err)
	}
	for i, inc := range incidents {
		if parts[i] == "" {
			_, part, _ := strings.Cut(string(old), sectionHeader(inc.name))
			part, _, _ = strings.Cut(part, "  - name: ")
			parts[i] = sectionHeader(inc.name) + part
		}
	}

	header := "# Metrics from clusters with faults, and the alerts that must fire. TestRecordAlerts records this file again.\n" +
		"rule_files: [alerts.yml]\nevaluation_interval: 15s\ntests:\n"
	if err := os.WriteFile("../../deploy/alerts_test.yml", []byte(header+strings.Join(parts, "")), 0o644); err != nil {
		t.Fatal(err)
	}
}

// record reproduces the incident on a new cluster and returns its section of the test file.
func (inc incident) record(t *testing.T) string {
	var disks *harness.SmallDisks
	if inc.diskKiB > 0 {
		disks = harness.NewSmallDisks(t)
	}
	c := harness.Prepare(t, inc.options)
	if inc.diskKiB > 0 {
		disks.Mount(c.Nodes[0].Dir, inc.diskKiB)
	}
	for _, p := range c.All() {
		p.Start()
	}
	c.WaitReady()

	if inc.writeRate > 0 {
		t.Cleanup(loadgen.Start(c.Frontend, nil, loadgen.Profile{Writers: 8, Rate: inc.writeRate}).StopClients)
	}
	r := newRecording(t, c)
	r.waitForScrapes(scrapesBeforeFault)

	if inc.diskKiB > 0 {
		disks.LeaveFree(c.Nodes[0].Dir, 1<<10)
	}
	if inc.inject != nil {
		inc.inject(c, r)
	}

	r.wait()
	return r.format(inc)
}

// A recording collects a cluster's metrics at regular intervals.
type recording struct {
	c     *harness.Cluster
	names map[string]bool // metrics referenced by the alerts
	start time.Time

	mu         sync.Mutex
	numScrapes int
	values     map[string][]string // samples per series; a missing sample is ""
	done       chan struct{}
}

func newRecording(t *testing.T, c *harness.Cluster) *recording {
	t.Helper()
	r := &recording{
		c:      c,
		start:  time.Now(),
		names:  make(map[string]bool),
		values: make(map[string][]string),
		done:   make(chan struct{}),
	}
	for _, rule := range readAlerts(t).Groups[0].Rules {
		for _, name := range regexp.MustCompile(`dengine_\w+|up`).FindAllString(rule.Expr, -1) {
			r.names[name] = true
		}
	}

	go func() {
		defer close(r.done)
		tick := time.NewTicker(scrapeInterval)
		defer tick.Stop()
		for r.scrapeAll(); r.count() < totalScrapes; r.scrapeAll() {
			<-tick.C
		}
	}()
	return r
}

// scrapeAll records one set of samples from every process.
func (r *recording) scrapeAll() {
	var current []series
	for _, p := range r.c.All() {
		current = append(current, scrape(r.c, p)...)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range current {
		if !r.names[s.name] {
			continue
		}

		var labels []string
		for _, l := range slices.Sorted(maps.Keys(s.labels)) {
			labels = append(labels, fmt.Sprintf("%s=%q", l, s.labels[l]))
		}
		id := s.name + "{" + strings.Join(labels, ",") + "}"
		if r.values[id] == nil {
			r.values[id] = make([]string, totalScrapes)
		}

		if v, err := strconv.ParseFloat(s.value, 64); err == nil {
			if strings.HasSuffix(s.name, "_timestamp_seconds") { // promtool's clock starts at zero
				v -= float64(r.start.Unix())
			}
			// Avoid exponents, because promtool would misparse a value such as 1e+06+0x3.
			r.values[id][r.numScrapes] = strconv.FormatFloat(math.Round(v*1000)/1000, 'f', -1, 64)
		}
	}
	r.numScrapes++
}

func (r *recording) count() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.numScrapes
}

// waitForScrapes waits for n more scrapes, or until the recording is finished.
func (r *recording) waitForScrapes(n int) {
	for until := r.count() + n; r.count() < until; {
		select {
		case <-r.done:
			return
		case <-time.After(time.Second):
		}
	}
}

func (r *recording) wait() { <-r.done }

// sectionHeader returns the first line of an incident's section in the test file.
func sectionHeader(name string) string { return "  - name: " + name + "\n" }

// format renders the recording as input for "promtool test rules".
func (r *recording) format(inc incident) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s    interval: %v\n    input_series:\n", sectionHeader(inc.name), scrapeInterval)
	for _, id := range slices.Sorted(maps.Keys(r.values)) {
		fmt.Fprintf(&b, "      - { series: '%s', values: '%s' }\n", id, encodeSamples(r.values[id]))
	}

	end := (totalScrapes - 1) * scrapeInterval
	b.WriteString("    promql_expr_test:\n")
	if len(inc.wantAlerts) == 0 {
		fmt.Fprintf(&b,
			"      - { expr: 'count_over_time(ALERTS{alertstate=\"firing\"}[1h])', eval_time: %v, exp_samples: [] }\n", end)
		return b.String()
	}
	b.WriteString("      - expr: 'group by (alertname) (ALERTS{alertstate=\"firing\"})'\n")
	fmt.Fprintf(&b, "        eval_time: %v\n        exp_samples:\n", end)
	for _, name := range inc.wantAlerts {
		fmt.Fprintf(&b, "          - { labels: '{alertname=%q}', value: 1 }\n", name)
	}
	return b.String()
}

// encodeSamples run-length encodes values in promtool's notation, where "1+0x3" means four samples
// of 1 and "_" is a missing sample. Like Prometheus, it inserts a staleness marker when a series
// disappears.
func encodeSamples(values []string) string {
	var out []string
	for i := 0; i < len(values); {
		n := 1
		for i+n < len(values) && values[i+n] == values[i] {
			n++
		}

		switch v := values[i]; {
		case v == "" && i > 0:
			out = append(out, "stale")
			if n > 1 {
				out = append(out, fmt.Sprintf("_x%d", n-1))
			}
		case v == "":
			out = append(out, fmt.Sprintf("_x%d", n))
		case n > 2:
			out = append(out, fmt.Sprintf("%s+0x%d", v, n-1))
		default:
			n = 1
			out = append(out, v)
		}
		i += n
	}
	return strings.Join(out, " ")
}
