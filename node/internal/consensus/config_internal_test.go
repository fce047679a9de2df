package consensus

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

func TestConfigFillsInDefaultsAndRejectsInvalidValues(t *testing.T) {
	t.Parallel()
	good := DefaultConfig()
	good.Name, good.DataDir = "n1", "d"
	good.InitialCluster = []Member{{Name: "n1", Raft: "h:1"}}
	if err := good.Validate(); err != nil {
		t.Fatal(err)
	}

	if diff := cmp.Diff(kv.DefaultLimits(), good.dedupLimits()); diff != "" {
		t.Errorf("default limits differ from the state machine's (-want +got):\n%s", diff)
	}
	if got := good.WithDefaults().RPCTimeout; got != 2*time.Second {
		t.Errorf("default RPCTimeout = %v, want 2s", got)
	}

	distant := good
	distant.HeartbeatTimeout = 3 * time.Second
	if got := distant.WithDefaults().RPCTimeout; got != 6*time.Second {
		t.Errorf("RPCTimeout with a 3s heartbeat timeout = %v, want 6s", got)
	}

	for want, modify := range map[string]func(*Config){
		"heartbeat timeout is 1ns":   func(c *Config) { c.HeartbeatTimeout = 1 },
		"disk timeout is 0s":         func(c *Config) { c.DiskTimeout = 0 },
		"idempotency window is -1ns": func(c *Config) { c.IdempotencyWindow = -1 },
		"max value bytes is 0":       func(c *Config) { c.MaxValueBytes = 0 },
		"start from DefaultConfig":   func(c *Config) { *c = Config{Name: c.Name, DataDir: c.DataDir, InitialCluster: c.InitialCluster} },
	} {
		bad := good
		modify(&bad)
		if err := bad.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Validate() = %v, want an error containing %q", err, want)
		}
	}
}
