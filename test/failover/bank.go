package failover

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/test/harness"
)

// The key space used by the bank workload.
const (
	numAccounts   = 200
	accountPrefix = "account-"
	receiptPrefix = "receipt-"
)

// bank is a loadgen.Service that exercises the routes in test/bank. Writers transfer money between
// random accounts, and readers check that the balances sum to zero.
type bank struct {
	mu       sync.Mutex
	outcomes []noretry.Outcome // indexed by receipt number
}

// Write implements loadgen.Service.
func (b *bank) Write(c *noretry.Client) (noretry.Response, error) {
	b.mu.Lock()
	n := len(b.outcomes)
	b.outcomes = append(b.outcomes, noretry.Pending)
	b.mu.Unlock()

	from := rand.IntN(numAccounts)
	to := (from + 1 + rand.IntN(numAccounts-1)) % numAccounts
	path := fmt.Sprintf("/branches/%s/transfer?from=%d&to=%d&amount=%d&receipt=%s%d",
		accountPrefix, from, to, 1+rand.IntN(100), receiptPrefix, n)
	resp, err := c.Do(http.MethodPost, path, nil)

	b.mu.Lock()
	defer b.mu.Unlock()
	b.outcomes[n] = noretry.Classify(resp, err)
	return resp, err
}

// Read implements loadgen.Service. It returns an error if the balances do not sum to zero.
func (b *bank) Read(c *noretry.Client) (noretry.Response, error) {
	resp, err := c.Do(http.MethodGet, "/branches/"+accountPrefix, nil)
	if err != nil || !resp.OK() {
		return resp, err
	}
	var branch struct{ Saw map[string]string }
	if err := json.Unmarshal(resp.Body, &branch); err != nil {
		return resp, err
	}

	sum := 0
	for _, balance := range branch.Saw {
		n, err := strconv.Atoi(balance)
		if err != nil {
			return resp, err
		}
		sum += n
	}
	if sum != 0 {
		return resp, fmt.Errorf("the sum of the accounts is %d, want 0", sum)
	}
	return resp, nil
}

// check waits for the nodes to converge and verifies that each transfer's receipt matches its
// reported outcome. The load must be stopped first.
func (b *bank) check(c *harness.Cluster) (violations []loadgen.Violation) {
	c.T.Helper()
	c.WaitConverged()
	receipts := c.Items(c.Leader(), receiptPrefix)

	for n, outcome := range b.outcomes {
		key := receiptPrefix + strconv.Itoa(n)
		minWrites, maxWrites := 0, 1
		switch outcome {
		case noretry.Acked:
			minWrites = 1
		case noretry.NotApplied:
			maxWrites = 0
		}

		if writes := receipts[key].Writes; writes < minWrites || writes > maxWrites {
			violations = append(violations, loadgen.Violation{
				Key: key, Acked: uint64(minWrites), Writes: uint64(writes),
				Lost: max(minWrites-writes, 0), Duplicated: max(writes-maxWrites, 0),
			})
		}
	}
	return violations
}
