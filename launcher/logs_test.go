package launcher_test

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/test/harness"
)

func TestLogsCommandPrintsAndFollowsProcessOutput(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)
	var b bytes.Buffer
	textCfg := c.cfg
	textCfg.JSON = false

	// A single process.
	if err := launcher.Logs(t.Context(), textCfg, &b, "n2", 5, false); err != nil {
		t.Fatal(err)
	}
	if got := strings.Count(b.String(), "\n"); got != 5 {
		t.Errorf("Logs printed %d lines, want 5:\n%s", got, &b)
	}
	if got := strings.Count(b.String(), `node="n2"`); got != 5 {
		t.Errorf("Logs printed %d lines from n2, want 5:\n%s", got, &b)
	}

	// All processes.
	b.Reset()
	if err := launcher.Logs(t.Context(), textCfg, &b, "", 5, false); err != nil {
		t.Fatal(err)
	}
	wantContains(t, "combined logs", b.String(), "n1 | ", "n2 | ", "n3 | ", "lb | ")

	// JSON output.
	b.Reset()
	if err := launcher.Logs(t.Context(), c.cfg, &b, "n2", 1, false); err != nil {
		t.Fatal(err)
	}
	var line struct{ Process, Line string }
	if err := json.Unmarshal(b.Bytes(), &line); err != nil {
		t.Errorf("decoding log line %q: %v", &b, err)
	}
	if line.Process != "n2" {
		t.Errorf("process in the JSON log line = %q, want n2", line.Process)
	}
	wantContains(t, "JSON log line", line.Line, `"node":"n2"`)

	wantError(t, "Logs for an unknown process", launcher.Logs(t.Context(), textCfg, &b, "n9", 1, false), "n1, n2, n3, lb")

	// Follow mode keeps working across a restart.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	followed := &harness.Buffer{}
	done := make(chan error, 1)
	go func() { done <- launcher.Logs(ctx, textCfg, followed, "n2", 1, true) }()
	harness.Until(t, "the existing log lines are printed", func() bool { return strings.Count(followed.String(), "\n") > 0 })
	c.do("restart", "n2")
	harness.Until(t, "the new process's output appears", func() bool { return strings.Contains(followed.String(), "node is up") })
	cancel()
	if err := harness.Receive(t, "Logs to return", done); err != nil {
		t.Errorf("Logs after cancellation = %v, want nil", err)
	}

	// Follow mode returns when the cluster stops.
	all := &harness.Buffer{}
	go func() { done <- launcher.Logs(t.Context(), textCfg, all, "", 1, true) }()
	harness.Until(t, "Logs to start following", func() bool { return all.String() != "" })
	c.cancel()
	_ = c.wait()
	if err := harness.Receive(t, "Logs to return", done); err != nil {
		t.Errorf("Logs after the cluster stopped = %v, want nil", err)
	}
}

func TestLogsCommandFollowsAddedNodesAndTruncatedLogs(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)
	textCfg := c.cfg
	textCfg.JSON = false
	overwriteLog := func(name, text string) {
		if err := os.WriteFile(filepath.Join(c.status().Dir, "logs", name+".log"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	overwriteLog("n4", "left by a removed node\n")

	var out harness.Buffer
	var following sync.WaitGroup
	t.Cleanup(following.Wait)
	following.Go(func() { _ = launcher.Logs(t.Context(), textCfg, &out, "", 1, true) })
	waitFor := func(text string) {
		harness.Until(t, "the output contains "+text, func() bool { return strings.Contains(out.String(), text) })
	}
	waitFor("n1 | ")

	c.do("add", "")
	waitFor("n4 | ")
	if strings.Contains(out.String(), "left by a removed node") {
		t.Error("Logs printed a line that was written before n4 was added")
	}

	overwriteLog("n1", "after truncation\n")
	waitFor("n1 | after truncation")
}

// Plain HAProxy starts after the first election, and the logs are most useful if that never happens.
func TestLogsCommandWorksBeforeBalancerStarts(t *testing.T) {
	t.Parallel()
	if _, err := harness.LookPath("haproxy"); err != nil {
		harness.Skip(t, err)
	}

	cfg := newConfig(t)
	cfg.Nodes = 1
	cfg.Balancer = "haproxy-plain"
	cfg.NodeCommand = `sh -c 'echo "no election yet"; exec sleep 600' sh`
	launch(t, cfg)

	var out bytes.Buffer
	harness.Until(t, "the node has written to its log", func() bool {
		err := launcher.Logs(t.Context(), cfg, &out, "n1", 100, false)
		return err == nil && strings.Contains(out.String(), "no election yet")
	})

	out.Reset()
	if err := launcher.Logs(t.Context(), cfg, &out, "", 100, false); err != nil {
		t.Errorf("Logs for all processes: %v", err)
	}
	wantContains(t, "combined logs", out.String(), "no election yet")

	if err := launcher.Logs(t.Context(), cfg, &out, "lb", 100, false); err != nil {
		t.Errorf("Logs for the balancer: %v", err)
	}
}
