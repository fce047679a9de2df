package httpapi_test

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// Each round fills the node to its quota with larger values, and deletes all but a few of them. The
// survivors pin their spans until the node repacks them.
func TestNodeStaysWithinMemoryWhenValueSizesShift(t *testing.T) {
	if testing.Short() || harness.Race {
		t.Skip("writes several hundred megabytes")
	}
	t.Parallel()

	const budgetMiB = 100 // a node limits its heap to 90% of that
	c := harness.Start(t, harness.Options{Nodes: 1, NoLB: true, NodeEnv: []string{"GOMEMLIMIT=90MiB"}})
	write := func(writes []string) (fits bool) {
		resp := c.Do(http.MethodPost, "http://"+c.Nodes[0].HTTP+"/kv/txn", `{"then":[`+strings.Join(writes, ",")+`]}`,
			"Content-Type: application/json")
		if resp.Status != http.StatusOK && resp.Status != http.StatusInsufficientStorage {
			t.Fatalf("status = %d (%s), want 200 or 507", resp.Status, resp.Body)
		}
		return resp.Status == http.StatusOK
	}

	for _, size := range []int{200, 300, 400, 500, 600, 700, 850, 1000, 1200, 1500} {
		value := strings.Repeat("x", size)
		var deletions [][]string
		for {
			var puts, deletes []string
			for i := range 200_000 / size {
				key := fmt.Sprintf("%d/%03d/%03d", size, len(deletions), i)
				puts = append(puts, `{"put":"`+key+`","value":"`+value+`"}`)
				if i%12 != 0 {
					deletes = append(deletes, `{"delete":"`+key+`"}`)
				}
			}
			if !write(puts) {
				break
			}
			deletions = append(deletions, deletes)
		}

		used, err := c.Metric(c.Nodes[0], "go_memstats_heap_inuse_bytes")
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%d-byte values: the heap takes %.0f MiB", size, used/(1<<20))
		if used > budgetMiB<<20 {
			t.Fatalf("the heap exceeds %d MiB", budgetMiB)
		}

		for _, deletes := range deletions {
			write(deletes)
		}
	}
}
