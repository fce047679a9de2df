package consensus_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// BenchmarkRestart measures the time from the start of a node with a million keys until it is
// ready. The keys are in the log or in a snapshot:
//
//	go test -run xxx -bench Restart -benchtime 3x ./node
func BenchmarkRestart(b *testing.B) {
	const keys, writers = 1_000_000, 256
	for name, threshold := range map[string]uint64{"log": 1 << 40, "snapshot": 1000} {
		b.Run(name, func(b *testing.B) {
			cfg := clustertest.SingleNodeConfig(b)
			cfg.SnapshotThreshold, cfg.SnapshotInterval = threshold, time.Second
			n := clustertest.OpenReady(b, cfg)
			var all sync.WaitGroup
			value := []byte(strings.Repeat("v", 256))
			for w := range writers {
				all.Go(func() {
					for i := w; i < keys; i += writers {
						if _, err := clustertest.Put(b.Context(), n, fmt.Appendf(nil, "key%08d", i*7919%keys), value, engine.Condition{}); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			all.Wait()
			harness.Eventually(b, "the last snapshot", func() error {
				if applied, at := n.Group.Report().Applied, n.Status().Snapshot.Index; applied-at > threshold {
					return fmt.Errorf("the state has index %d, and the snapshot %d", applied, at)
				}
				return nil
			})
			closeNode(b, n)
			for b.Loop() {
				n = clustertest.OpenReady(b, cfg)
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

func closeNode(tb testing.TB, n *engine.Node) {
	tb.Helper()
	if err := n.Close(); err != nil {
		tb.Fatal(err)
	}
}
