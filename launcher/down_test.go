package launcher_test

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/dengine/dengine/test/harness"
)

// Like a node under a debugger, n2's wrapper outlives SIGTERM.
func TestSlowShutdownNamesWhatItWaitsFor(t *testing.T) {
	t.Parallel()
	skipGrace := make(chan struct{})
	release := sync.OnceFunc(func() { close(skipGrace) })
	defer release()
	c := startCluster(t, func(cfg *launcher.Config) {
		cfg.NodeCommand = "trap : TERM; " + harness.NodeCommand(t) + "; [ {id} != n2 ] || exec sleep 1h"
		cfg.Grace = testTimeout
		cfg.SkipGrace = skipGrace
	})
	want := fmt.Sprintf("waiting for n2 (pid %d) to exit", c.status().Nodes[1].PID)

	var progress harness.Buffer
	done := make(chan error, 1)
	go func() { done <- launcher.Down(t.Context(), c.cfg, io.Discard, &progress) }()

	harness.Until(t, "down names n2", func() bool { return strings.Contains(progress.String(), want) })
	harness.Until(t, "the cluster's own output names n2", func() bool {
		for _, e := range c.events.all() {
			if e.Kind == report.EventWaiting && strings.Contains(e.Message, want) {
				return true
			}
		}
		return false
	})

	release()
	if err := <-done; err != nil {
		t.Errorf("Down: %v", err)
	}
}
