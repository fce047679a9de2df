package e2e

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/golden"
	"github.com/dengine/dengine/test/harness"
)

// The tests of this file generate three pages of docs/reference from the programs, and fail if a
// page is stale. "make reference" rewrites the pages.

const generatedNotice = "<!-- Generated from the programs by \"make reference\". Do not edit. -->\n\n"

const settingsIntroduction = `# Settings

This page lists the settings of [nodes](#dengine-node) and of [the balancer](#dengine-lb). The flags of ` + "`dengine-up`" + ` are among [the commands](commands.md#dengine-up).

You can give each setting in three ways. A flag overrides the environment, and the environment overrides the file.

| where | example |
|---|---|
| in the TOML file that ` + "`--config`" + ` names | ` + "`log_level = \"debug\"`" + ` |
| in the environment | ` + "`DENGINE_LOG_LEVEL=debug` for a node, `DENGINE_LB_LOG_LEVEL=debug`" + ` for the balancer |
| as a flag | ` + "`--log-level debug`" + ` |

` + "`--check`" + ` prints all values with their sources, and starts nothing. [Changing settings](../operating/maintenance.md#changing-settings) explains how to apply a change to a running cluster.
`

const commandsIntroduction = `# Commands

| program | what it is for |
|---|---|
| [dengine-node](#dengine-node) | runs a node, and has the commands for operators and for the shell. A [Go service](../guides/go-service.md) has the same commands |
| [dengine-lb](#dengine-lb) | runs the balancer |
| [dengine-up](#dengine-up) | runs a whole cluster on one machine |

` + "`--help`" + ` after a program or a command prints the same texts.
`

const metricsIntroduction = `# Metrics

[Nodes](#nodes) serve these metrics at ` + "`/metrics`" + ` on their health ports, and [the balancer](#the-balancer) on its admin port. Both also have the usual ` + "`go_` and `process_`" + ` metrics of Prometheus's library.

Some metrics appear only where they apply: those of peers at the leader, those of TLS and tokens if these are set up, and those of routes in a Go service.

[Monitoring](../operating/monitoring.md) has a configuration for Prometheus, alerts and a dashboard.
`

// help is the output of --help, by section, such as "USAGE".
type help map[string]string

var (
	helpSection = regexp.MustCompile(`(?m)^([A-Z ]+):\n((?:(?:   .*)?\n)*)`)
	helpIndent  = regexp.MustCompile(`(?m)^   `)
	helpCommand = regexp.MustCompile(`(?m)^([a-z]+)\b`)
	helpFlag    = regexp.MustCompile(`(?m)^--([\w-]+)(?: value)?  +(.*)$`)
	helpEnv     = regexp.MustCompile(` \[\$(\w+)\]`)
	helpDefault = regexp.MustCompile(` \(default: ([^()]*)\)$`)
)

// readHelp runs a program or one of its commands with --help.
func readHelp(t *testing.T, words ...string) help {
	t.Helper()
	cmd := exec.Command(filepath.Join(harness.Programs(t), words[0]), append(slices.Clone(words[1:]), "--help")...)
	cmd.Env = harness.QuietEnv(t.TempDir())
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s --help: %v", words, err)
	}
	h := make(help)
	for _, s := range helpSection.FindAllStringSubmatch(string(out), -1) {
		h[s[1]] = strings.TrimSpace(helpIndent.ReplaceAllString(s[2], ""))
	}
	return h
}

// option is a flag as its help describes it.
type option struct{ name, meaning, variable, preset string }

// options returns the flags, without --help and --version.
func (h help) options() (all []option) {
	for _, m := range helpFlag.FindAllStringSubmatch(h["OPTIONS"]+h["GLOBAL OPTIONS"], -1) {
		o := option{name: m[1]}
		o.meaning, o.variable = cutMatch(helpEnv, m[2])
		o.meaning, o.preset = cutMatch(helpDefault, o.meaning)
		if o.preset == `""` || o.preset == "[]" {
			o.meaning, o.preset = cutMatch(helpDefault, o.meaning) // the text may describe the default
		}
		all = append(all, o)
	}
	return all
}

// cutMatch returns text without the match of pattern, and the first group of that match.
func cutMatch(pattern *regexp.Regexp, text string) (rest, group string) {
	m := pattern.FindStringSubmatch(text)
	if m == nil {
		return text, ""
	}
	return strings.Replace(text, m[0], "", 1), m[1]
}

// plain returns text so that Markdown shows it unchanged, also in a table.
var plain = strings.NewReplacer("|", `\|`, "*", `\*`, "<", `\<`, "$", `\$`).Replace

// shownDefault returns the default of an option for a cell of a table.
func (o option) shownDefault() string {
	value := strings.Trim(o.preset, `"`)
	if value == "" || strings.Contains(value, " ") {
		return plain(value)
	}
	return "`" + value + "`"
}

func TestReferenceOfSettings(t *testing.T) {
	t.Parallel()
	var page strings.Builder
	page.WriteString(generatedNotice + settingsIntroduction)
	for _, program := range []string{"dengine-node", "dengine-lb"} {
		fmt.Fprintf(&page, "\n## %s\n\n| setting and flag | default | meaning |\n|---|---|---|\n", program)
		for _, o := range readHelp(t, program).options() {
			if o.name == "config" || o.name == "check" {
				continue // the introduction describes them
			}
			names := fmt.Sprintf("`%s`<br>`--%s`", strings.ReplaceAll(o.name, "-", "_"), o.name)
			fmt.Fprintf(&page, "| %s | %s | %s |\n", names, o.shownDefault(), plain(o.meaning))
		}
	}
	golden.Compare(t, "../../docs/reference/settings.md", page.String())
}

func TestReferenceOfCommands(t *testing.T) {
	t.Parallel()
	var page strings.Builder
	page.WriteString(generatedNotice + commandsIntroduction)
	for _, program := range []string{"dengine-node", "dengine-lb", "dengine-up"} {
		h := readHelp(t, program)
		fmt.Fprintf(&page, "\n## %s\n", program)
		h.writeDescription(&page)
		settings := h.options()
		if program == "dengine-up" {
			writeOptions(&page, settings)
			settings = nil
		} else {
			fmt.Fprintf(&page, "\nIts flags are [its settings](settings.md#%s).\n", program)
		}
		commands := helpCommand.FindAllString(h["COMMANDS"], -1)
		var links []string
		for _, command := range commands {
			links = append(links, fmt.Sprintf("[%s](#%s-%[1]s)", command, program))
		}
		fmt.Fprintf(&page, "\nCommands: %s.\n", strings.Join(links, ", "))
		for _, command := range commands {
			h := readHelp(t, program, command)
			fmt.Fprintf(&page, "\n### %s %s\n", program, command)
			h.writeDescription(&page)
			all := h.options()
			own := slices.DeleteFunc(slices.Clone(all), func(o option) bool { return slices.Contains(settings, o) })
			if len(own) < len(all) {
				fmt.Fprintf(&page, "\nThis command also takes [the settings](settings.md#%s).\n", program)
			}
			writeOptions(&page, own)
		}
	}
	golden.Compare(t, "../../docs/reference/commands.md", page.String())
}

// writeDescription writes what a program or a command does, and how it is called.
func (h help) writeDescription(page *strings.Builder) {
	_, summary, _ := strings.Cut(h["NAME"], " - ")
	fmt.Fprintf(page, "\n%s%s.\n", strings.ToUpper(summary[:1]), plain(summary[1:]))
	fmt.Fprintf(page, "\n```text\n%s\n```\n", h["USAGE"])
	if h["DESCRIPTION"] != "" {
		fmt.Fprintf(page, "\n%s\n", plain(h["DESCRIPTION"]))
	}
}

func writeOptions(page *strings.Builder, options []option) {
	if len(options) == 0 {
		return
	}
	page.WriteString("\n| flag | default | meaning |\n|---|---|---|\n")
	for _, o := range options {
		names := "`--" + o.name + "`"
		if o.variable != "" {
			names += "<br>`" + o.variable + "`"
		}
		fmt.Fprintf(page, "| %s | %s | %s |\n", names, o.shownDefault(), plain(o.meaning))
	}
}

// family is a metric with all its series.
type family struct {
	kind, meaning string
	labels        map[string]bool
}

var (
	familyText = regexp.MustCompile(`(?m)^# HELP (dengine_\w+) (.*)\n# TYPE \w+ (\w+)\n((?:[^#].*\n)*)`)
	// metricInSource matches the name of a metric where the code defines it, with or without its prefix.
	metricInSource = regexp.MustCompile(`(?i)(?:\b(?:counter|gauge)\(|\bName: +|NewDesc\()"((?:dengine_)?[a-z]+(?:_[a-z0-9]+)+)"`)
)

// families are metrics by their names.
type families map[string]family

// add adds the metrics that a health port or an admin port serves.
func (all families) add(c *harness.Cluster, address string) {
	metrics := c.Do(http.MethodGet, "http://"+address+"/metrics", "").Body
	for _, m := range familyText.FindAllStringSubmatch(metrics, -1) {
		if _, isKnown := all[m[1]]; !isKnown {
			all[m[1]] = family{kind: m[3], meaning: m[2], labels: make(map[string]bool)}
		}
		for _, l := range label.FindAllStringSubmatch(m[4], -1) {
			if l[1] != "le" { // the buckets of a histogram
				all[m[1]].labels["`"+l[1]+"`"] = true
			}
		}
	}
}

func (all families) write(page *strings.Builder, title string) {
	fmt.Fprintf(page, "\n## %s\n\n| metric | type and labels | meaning |\n|---|---|---|\n", title)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		f := all[name]
		shape := f.kind
		if len(f.labels) > 0 {
			shape += " by " + strings.Join(slices.Sorted(maps.Keys(f.labels)), ", ")
		}
		fmt.Fprintf(page, "| `%s` | %s | %s |\n", name, shape, plain(f.meaning))
	}
}

func TestReferenceOfMetrics(t *testing.T) {
	t.Parallel()
	tokens := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(tokens, []byte("- - read: write: admin session route:/\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	withTokens := []string{"--tokens", tokens}
	c := harness.Start(t, harness.Options{NodeArgs: slices.Concat(patient, withTokens), LBArgs: withTokens, TLS: true, Bank: true})
	c.Put("a", "v")
	c.Do(http.MethodPost, "http://"+c.LB.HTTP+"/swap/a", "w") // a route has metrics from its first request on
	ofNodes, ofBalancer := make(families), make(families)
	for _, n := range c.Nodes {
		ofNodes.add(c, n.Health)
	}
	c.Do(http.MethodDelete, "http://"+c.LB.Health+"/drain?backend=n1", "") // the balancer checks a token
	ofBalancer.add(c, c.LB.Health)
	ofBalancer.add(c, usedTCPBalancer(t, c))
	var page strings.Builder
	page.WriteString(generatedNotice + metricsIntroduction)
	ofNodes.write(&page, "Nodes")
	ofBalancer.write(&page, "The balancer")
	golden.Compare(t, "../../docs/reference/metrics.md", page.String())

	for name, file := range metricsInSource(t) {
		if !strings.Contains(page.String(), name+"`") {
			t.Errorf("%s defines the metric %s, which the cluster of this test does not serve", file, name)
		}
	}
}

// usedTCPBalancer starts a balancer with --tcp, and returns its admin address once it has counted a
// connection.
func usedTCPBalancer(t *testing.T, c *harness.Cluster) string {
	addresses := harness.FreePorts(t, 2)
	listen, admin := addresses[0], addresses[1]
	leader := c.Leader()
	args := []string{"--tcp", "--listen", listen, "--admin-listen", admin, "http=" + leader.HTTP + ",health=" + leader.Health}
	harness.Foreign(t, t.TempDir(), filepath.Join(harness.Programs(t), "dengine-lb"), args)
	harness.Until(t, "a closed connection", func() bool {
		if conn, err := net.Dial("tcp", listen); err == nil {
			_ = conn.Close()
		}
		metrics, err := c.Try(http.MethodGet, "http://"+admin+"/metrics", "")
		return err == nil && strings.Contains(metrics.Body, "dengine_lb_connections_closed_total")
	})
	return admin
}

// metricsInSource returns the file that defines each metric of the programs.
func metricsInSource(t *testing.T) map[string]string {
	files := make(map[string]string)
	for _, dir := range []string{"../../node", "../../lb", "../../internal"} {
		err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			text, err := os.ReadFile(path)
			for _, m := range metricInSource.FindAllStringSubmatch(string(text), -1) {
				files[m[1]] = path
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return files
}
