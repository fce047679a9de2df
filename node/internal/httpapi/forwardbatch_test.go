package httpapi_test

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
)

const addOne = `"then":[{"add":"n","by":1}]`

func TestFollowerForwardsLargeBatch(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3, clustertest.Timeouts2s)
	c := clustertest.NewClient(t, cluster.Servers[cluster.Others(cluster.Leader())[0]])

	resp := c.Do("POST", "/kv/batch", batchBody(slices.Repeat([]string{addOne}, 1000)...))

	wantResults(t, resp, slices.Repeat([]string{"200"}, 1000)...)
	if got := c.Do("GET", "/kv/n?raw", "").Body; got != "1000" {
		t.Errorf("counter = %s, want 1000", got)
	}
}

// Forwarding a write takes far more memory than its place in the request.
func TestFollowerReservesMemoryToForwardBatch(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 2, clustertest.Timeouts2s)
	leader := cluster.Leader()
	follower := cluster.Servers[cluster.Others(leader)[0]]
	cluster.Stop(leader)
	harness.Until(t, "the follower to lose its leader", func() bool { return follower.Node.Group.Report().Leader.ID == "" })

	batch := batchBody(slices.Repeat([]string{addOne}, 1000)...)
	conn := clustertest.Dial(t, follower.Addr())
	fmt.Fprintf(conn, "POST /kv/batch HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(batch), batch)

	reserved := func() int64 { return follower.API.Server().Stats().Memory }
	harness.Until(t, "the held batch to reserve 2 MiB", func() bool { return reserved() >= 2<<20 })
	if got := reserved(); got > 3<<20 {
		t.Errorf("the held batch reserved %d bytes, want at most 3 MiB", got)
	}
	clustertest.AbandonWrite(t, conn, func() {})
}

func TestBatchIsHeldDuringLeadershipTransfer(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3, clustertest.Timeouts2s)

	var acknowledged atomic.Int64
	for range 3 {
		leader := cluster.Leader()
		var transferred atomic.Bool
		var wg sync.WaitGroup
		before := acknowledged.Load()
		for range 8 {
			wg.Go(func() {
				for !transferred.Load() {
					resp, err := harness.Do(cluster.Client, "POST", cluster.API(leader, "/kv/batch"), batchBody(addOne, addOne))
					acknowledged.Add(2)
					if resp.Status != http.StatusOK {
						t.Errorf("batch during a transfer got %d %s (error: %v), want 200", resp.Status, resp.Body, err)
						return
					}
				}
			})
		}

		harness.Until(t, "the first batches to finish", func() bool { return acknowledged.Load() > before })
		err := cluster.Nodes[leader].Group.TransferLeadership(t.Context(), "")
		transferred.Store(true)
		wg.Wait()
		if err != nil {
			t.Fatal(err)
		}
	}

	got := cluster.Do("GET", cluster.API(0, "/kv/n?raw"), "").Body
	if want := fmt.Sprint(acknowledged.Load()); got != want {
		t.Errorf("counter = %s, want %s", got, want)
	}
}
