package engine_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// BenchmarkRestart measures the time from the start of a node with a million keys until it is
// ready. The keys are in the log or in a snapshot:
//
//	go test -run xxx -bench Restart -benchtime 3x ./node
func BenchmarkRestart(b *testing.B) {
	const keys, writers = 1_000_000, 256
	for name, threshold := range map[string]uint64{"log": 1 << 40, "snapshot": 1000} {
		b.Run(name, func(b *testing.B) {
			cfg := singleNodeConfig(b)
			cfg.SnapshotThreshold, cfg.SnapshotInterval = threshold, time.Second
			n := openReady(b, cfg)
			var all sync.WaitGroup
			value := []byte(strings.Repeat("v", 256))
			for w := range writers {
				all.Go(func() {
					for i := w; i < keys; i += writers {
						if _, err := n.Put(b.Context(), fmt.Appendf(nil, "key%08d", i*7919%keys), value, engine.Condition{}); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			all.Wait()
			harness.Eventually(b, "the last snapshot", func() error {
				if applied, at := n.Report().Applied, n.Status().Snapshot.Index; applied-at > threshold {
					return fmt.Errorf("the state has index %d, and the snapshot %d", applied, at)
				}
				return nil
			})
			closeNode(b, n)
			for b.Loop() {
				n = openReady(b, cfg)
				b.StopTimer()
				if n.Status().Keys != keys {
					b.Fatalf("after the restart: got %d keys, want %d", n.Status().Keys, keys)
				}
				closeNode(b, n)
				b.StartTimer()
			}
		})
	}
}

func singleNodeConfig(tb testing.TB) engine.Config {
	cfg := engine.DefaultConfig()
	cfg.ID, cfg.DataDir = "n1", tb.TempDir()
	cfg.RaftListen = "127.0.0.1:0"
	cfg.InitialCluster = []engine.Member{{ID: "n1", Raft: "127.0.0.1:9"}} // no node connects to this address
	return cfg
}

func openReady(tb testing.TB, cfg engine.Config) *engine.Node {
	tb.Helper()
	n, err := engine.Open(cfg, zap.NewNop())
	if err != nil {
		tb.Fatal(err)
	}
	for end := time.Now().Add(time.Minute); !n.Report().Ready; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			tb.Fatalf("the node is not ready: %+v", n.Report())
		}
	}
	return n
}

func closeNode(tb testing.TB, n *engine.Node) {
	tb.Helper()
	if err := n.Close(); err != nil {
		tb.Fatal(err)
	}
}
