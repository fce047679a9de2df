package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/dengine/dengine/test/harness"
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

// addFakeNode makes c's monitor watch a node that always responds with r, and waits until it has
// seen that report.
func addFakeNode(t *testing.T, c *Cluster, r healthcheck.Report) {
	t.Helper()
	r.Epoch = "1"
	r.Ready = true
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(healthcheck.HeaderNode, r.ID)
		if !r.Primary {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_ = json.NewEncoder(w).Encode(r)
	}))
	t.Cleanup(s.Close)

	c.monitor.Add(r.ID, s.Listener.Addr().String(), healthcheck.DefaultChecks(), false)
	c.monitor.Started(r.ID)
	harness.Until(t, r.ID+" is ready", func() bool { return c.monitor.Node(r.ID).IsReady() })
}

// The next command counts the voters in the leader's report, which can lag behind the node's own.
func TestReplacedNodeIsAwaitedUntilLeaderReportsItAsVoter(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		listed healthcheck.Member
		want   error
	}{
		"old directory": {healthcheck.Member{ID: "n3", Member: "old", Voter: true}, context.Canceled},
		"learner":       {healthcheck.Member{ID: "n3", Member: "new"}, context.Canceled},
		"voter":         {healthcheck.Member{ID: "n3", Member: "new", Voter: true}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			leader := healthcheck.Leader{ID: "n2"}
			addFakeNode(t, c, healthcheck.Report{ID: "n3", Member: "new", Role: healthcheck.RoleFollower, Leader: leader})
			addFakeNode(t, c, healthcheck.Report{
				ID: "n2", Role: healthcheck.RoleLeader, Primary: true, Leader: leader,
				Members: []healthcheck.Member{{ID: "n2", Voter: true}, tt.listed},
			})

			// With a cancelled context, waitForNode only succeeds if there is nothing to wait for.
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			if _, err := c.waitForNode(ctx, "n3", time.NewTimer(time.Hour)); !errors.Is(err, tt.want) {
				t.Errorf("waitForNode returned %v, want %v", err, tt.want)
			}
		})
	}
}
