package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

// The fingerprint depends on every part of a request, and on where one part ends and the next
// begins. The last value is golden, because all versions must compute the same fingerprint.
func TestFingerprint(t *testing.T) {
	t.Parallel()
	seen := make(map[kv.Fingerprint]string)
	for name, c := range map[string]kv.Command{
		"put":      {Op: kv.OpPut, Key: []byte("ab"), Value: []byte("c")},
		"shifted":  {Op: kv.OpPut, Key: []byte("a"), Value: []byte("bc")},
		"value":    {Op: kv.OpPut, Key: []byte("ab"), Value: []byte("d")},
		"delete":   {Op: kv.OpDelete, Key: []byte("ab")},
		"empty":    {Op: kv.OpPut, Key: []byte("ab")},
		"absent":   {Op: kv.OpPut, Key: []byte("ab"), Value: []byte("c"), Cond: kv.Condition{Kind: kv.CondAbsent}},
		"match":    {Op: kv.OpPut, Key: []byte("ab"), Value: []byte("c"), Cond: kv.Condition{Kind: kv.CondMatch, Revs: []uint64{1}}},
		"match 2":  {Op: kv.OpPut, Key: []byte("ab"), Value: []byte("c"), Cond: kv.Condition{Kind: kv.CondMatch, Revs: []uint64{2}}},
		"no match": {Op: kv.OpPut, Key: []byte("ab"), Value: []byte("c"), Cond: kv.Condition{Kind: kv.CondNoMatch, Revs: []uint64{1}}},
	} {
		f := fingerprint(&c)
		if other, twice := seen[f]; twice {
			t.Errorf("%s and %s have the same fingerprint", name, other)
		}
		seen[f] = name
	}
	golden := kv.Command{Op: kv.OpPut, Key: []byte("ab"), Value: []byte("c"), Cond: kv.Condition{Kind: kv.CondMatch, Revs: []uint64{1}}}
	if got := fmt.Sprintf("%x", fingerprint(&golden)); got != "f421d639fdfa497370b308c791fd52e2" {
		t.Errorf("fingerprint: got %s, want f421d639fdfa497370b308c791fd52e2", got)
	}
}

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
	if near, far := good.withDefaults().RPCTimeout, distant.withDefaults().RPCTimeout; near != 2*time.Second || far != 6*time.Second {
		t.Errorf("requests between nodes end after %v, and after %v with a heartbeat timeout of 3s", near, far)
	}
	for want, change := range map[string]func(*Config){
		"heartbeat timeout is 1ns": func(c *Config) { c.HeartbeatTimeout = 1 }, "disk timeout is 0s": func(c *Config) { c.DiskTimeout = 0 },
		"idempotency window is -1ns": func(c *Config) { c.IdempotencyWindow = -1 }, "max value bytes is 0": func(c *Config) { c.MaxValueBytes = 0 },
		"start from DefaultConfig": func(c *Config) { *c = Config{ID: c.ID, DataDir: c.DataDir, InitialCluster: c.InitialCluster} },
	} {
		bad := good
		change(&bad)
		if err := bad.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
