package launcher_test

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/test/harness"
)

func TestLogs(t *testing.T) {
	t.Parallel()
	c := up(t, nil)
	var b bytes.Buffer
	plain := c.cfg
	plain.JSON = false

	// A single process.
	if err := launcher.Logs(t.Context(), plain, &b, "n2", 5, false); err != nil {
		t.Fatal(err)
	}
	if got := b.String(); strings.Count(got, "\n") != 5 || strings.Count(got, `node="n2"`) != 5 {
		t.Errorf("logs of n2: got %q, want 5 lines of n2", got)
	}

	// All processes.
	b.Reset()
	if err := launcher.Logs(t.Context(), plain, &b, "", 5, false); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"n1", "n2", "n3", "lb"} {
		if !strings.Contains(b.String(), name+" | ") {
			t.Errorf("%s is not in %q", name, b.String())
		}
	}

	// JSON output.
	b.Reset()
	if err := launcher.Logs(t.Context(), c.cfg, &b, "n2", 1, false); err != nil {
		t.Fatal(err)
	}
	var line struct{ Process, Line string }
	if err := json.Unmarshal(b.Bytes(), &line); err != nil || line.Process != "n2" || !strings.Contains(line.Line, `"node":"n2"`) {
		t.Errorf("logs as JSON: got %q, %v, want a line of n2", b.String(), err)
	}
	if err := launcher.Logs(t.Context(), plain, &b, "n9", 1, false); err == nil || !strings.Contains(err.Error(), "n1, n2, n3, lb") {
		t.Errorf("logs of an unknown process: got %v, want an error that lists n1, n2, n3, lb", err)
	}

	// Follow mode keeps working across a restart.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	followed := &harness.Buffer{}
	done := make(chan error, 1)
	go func() { done <- launcher.Logs(ctx, plain, followed, "n2", 1, true) }()
	harness.Until(t, "the backlog is printed", func() bool { return strings.Count(followed.String(), "\n") > 0 })
	c.do("restart", "n2")
	harness.Until(t, "the new process's output appears", func() bool { return strings.Contains(followed.String(), "node is up") })
	cancel()
	if err := <-done; err != nil {
		t.Errorf("Logs after cancellation = %v, want nil", err)
	}

	// Follow mode returns when the cluster stops.
	go func() { done <- launcher.Logs(t.Context(), plain, &harness.Buffer{}, "", 1, true) }()
	c.cancel()
	c.waitEnd()
	<-done
}
