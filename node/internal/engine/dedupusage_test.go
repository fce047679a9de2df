package engine_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// A table that is filling up is logged, and its keys expire even if clients stop writing.
func TestNodeLogsWhenIdempotencyTableFillsAndRecovers(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, clustertest.Timeouts10s, func(cfg *engine.Config) {
		cfg.MaxIdempotencyKeys = 4
		cfg.IdempotencyWindow = 2 * time.Second
	})
	core, logs := observer.New(zap.InfoLevel)
	c.Log = zap.New(core)
	c.Start(0)
	c.Leader()
	isLogged := func(message string) bool {
		return logs.FilterMessage(message).FilterField(zap.String("table", "idempotency_keys")).Len() > 0
	}

	key := 0
	harness.Until(t, "an anonymous client to be rejected and a warning to be logged", func() bool {
		key++
		a := c.Do("PUT", c.API(0, "/kv/a"), "v", fmt.Sprint("Idempotency-Key: ", key))
		return a.Code() == "idempotency_share_exceeded" && isLogged("deduplication table is nearly full")
	})
	harness.Until(t, "the table to have free space again", func() bool { return isLogged("deduplication table has free space again") })
}
