package server_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
)

// When the hash of a changing state is requested repeatedly, a recent result should be reused
// instead of hashing every time.
func TestStateHashIsNotRecomputedForEveryRequest(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	for i := range 8 {
		c.Do("PUT", fmt.Sprint("/kv/large", i), strings.Repeat("x", 1<<19))
	}

	const requests = 20
	hashes := make(map[string]bool)
	for i := range requests {
		c.Do("PUT", "/kv/a", fmt.Sprint(i))
		hash, _ := c.Node.StateHash()
		hashes[hash] = true
	}

	if len(hashes) == requests {
		t.Errorf("each of the %d requests returned a different state hash, want some hashes to be reused", requests)
	}
}
