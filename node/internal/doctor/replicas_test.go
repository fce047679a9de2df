package doctor_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/doctor"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// compareReplicas runs doctor until it manages to compare all the replicas, and returns that check.
// It fails the test if any run blames one of the healthy members.
func compareReplicas(t *testing.T, c *clustertest.Cluster, healthy ...string) (check doctor.Check) {
	t.Helper()
	harness.Eventually(t, "a comparison of all replicas", func() error {
		responses := doctor.Collect(t.Context(), admin.NewClient(c.Member(0).Health, nil), c.Nodes[0].Group.Members(), harness.WaitTimeout)
		checks := doctor.Examine(responses)
		check = checks[slices.IndexFunc(checks, func(c doctor.Check) bool { return c.Name == "replicas" })]

		for _, name := range healthy {
			if len(check.Findings) > 0 && strings.HasPrefix(check.Findings[0].Problem, "the state on "+name) {
				t.Fatalf("doctor reported %q, but node %s is healthy", check.Findings[0].Problem, name)
			}
		}
		if !strings.HasPrefix(check.Summary, "3 of 3") {
			return fmt.Errorf("summary = %q, want 3 of 3 compared", check.Summary)
		}
		return nil
	})
	return check
}

// keepWriting writes expiring keys in the background until stop is called.
func keepWriting(t *testing.T, n *engine.Node) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	writer.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			// Failed writes don't affect the comparison.
			_, _ = n.Do(ctx, engine.Write{Key: fmt.Append(nil, i%100), Value: fmt.Append(nil, i), TTL: time.Second})
		}
	})

	return func() {
		cancel()
		writer.Wait()
	}
}

func TestDivergentReplicaIsReported(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3, clustertest.Timeouts2s)
	c.Put(c.Leader(), "account", "1000")

	stop := keepWriting(t, c.Nodes[0])
	if check := compareReplicas(t, c, "n1", "n2", "n3"); len(check.Findings) > 0 {
		t.Errorf("doctor reported %+v, want no problems because all replicas apply the same writes", check.Findings)
	}
	stop()

	stored, err := c.Nodes[1].Get(t.Context(), []byte("account"), clustertest.Linearizable)
	if err != nil {
		t.Fatal(err)
	}
	stored.Value[0] = '9' // corrupts the replica, since Value aliases the node's memory

	const want = "the state on n2 differs from n1 and n3 at index "
	expectFinding := func(when string) {
		check := compareReplicas(t, c, "n1", "n3")
		if len(check.Findings) != 1 || !strings.HasPrefix(check.Findings[0].Problem, want) {
			t.Errorf("with one corrupt replica and %s, doctor reported %+v, want one problem starting with %q", when, check.Findings, want)
		}
	}
	expectFinding("no writes running")
	defer keepWriting(t, c.Nodes[0])()
	expectFinding("writes running")
}
