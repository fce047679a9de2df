package cluster

import (
	"context"
	"strings"
	"testing"

	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/report"
	"go.uber.org/zap"
)

// newCluster returns a single-node cluster that is marked as ready but has no running processes.
func newCluster(t *testing.T) *Cluster {
	t.Helper()
	dir, err := clusterdir.Open(t.TempDir(), "", zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	p := plan.Plan{Options: plan.Options{Dir: dir.Path}, Nodes: []plan.Node{{Program: plan.Program{Name: "n1"}}}}
	c := New(Config{Emit: func(report.Event) {}}, p, dir, zap.NewNop())
	t.Cleanup(func() { c.Stop(); dir.Close() })
	c.ready.Store(true)
	return c
}

// A command that is queued behind another one is dropped if its client disconnects.
func TestCommandIsSkippedAfterClientDisconnects(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	ctx, disconnect := context.WithCancel(t.Context())
	disconnect()

	_, err := c.RunAction(ctx, "a test", "start", "n1", 0)
	if want := "the client disconnected"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("start command from a disconnected client: error = %v, want it to contain %q", err, want)
	}
}

// If start races with the node's removal, the error must not claim that the whole cluster is
// shutting down.
func TestStartCommandReportsThatNodeWasRemoved(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	_, children := c.snapshot()
	children[0].Close() // simulate the end of removeNode

	_, err := c.RunAction(t.Context(), "a test", "start", "n1", 0)
	if want := "n1 was removed in the meantime"; err == nil || err.Error() != want {
		t.Errorf("starting a removed node: error = %v, want %q", err, want)
	}
}
