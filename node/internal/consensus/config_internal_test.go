package consensus

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

func TestLimitsOfSettings(t *testing.T) {
	t.Parallel()
	good := DefaultConfig()
	good.ID, good.DataDir = "n1", "d"
	good.InitialCluster = []Member{{ID: "n1", Raft: "h:1"}}
	if err := good.Validate(); err != nil {
		t.Fatal(err)
	}

	if good.dedupLimits() != kv.DefaultLimits() {
		t.Errorf("the default limits of a node are %+v, want those of the state machine, %+v", good.dedupLimits(), kv.DefaultLimits())
	}

	distant := good
	distant.HeartbeatTimeout = 3 * time.Second
	if near, far := good.WithDefaults().RPCTimeout, distant.WithDefaults().RPCTimeout; near != 2*time.Second || far != 6*time.Second {
		t.Errorf("requests between nodes end after %v, and after %v with a heartbeat timeout of 3s", near, far)
	}

	for want, change := range map[string]func(*Config){
		"heartbeat timeout is 1ns":   func(c *Config) { c.HeartbeatTimeout = 1 },
		"disk timeout is 0s":         func(c *Config) { c.DiskTimeout = 0 },
		"idempotency window is -1ns": func(c *Config) { c.IdempotencyWindow = -1 },
		"max value bytes is 0":       func(c *Config) { c.MaxValueBytes = 0 },
		"start from DefaultConfig":   func(c *Config) { *c = Config{ID: c.ID, DataDir: c.DataDir, InitialCluster: c.InitialCluster} },
	} {
		bad := good
		change(&bad)
		if err := bad.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Validate() = %v, want an error containing %q", err, want)
		}
	}
}
