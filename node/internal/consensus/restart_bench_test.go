package consensus_test

import (
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// BenchmarkRestart measures the time from the start of a node with a million keys until it is
// ready. The keys are in the log or in a snapshot:
//
//	go test -run xxx -bench Restart$ -benchtime 3x ./node/internal/consensus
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

// BenchmarkRestartWithLongestLog measures the start of a node with 1 GiB of data in its snapshot, and
// with as many entries after it as the default settings allow. The entries have one short write each, or
// so many that the log is also close to its limit in bytes. It needs 4 GiB of memory and of disk:
//
//	go test -run xxx -bench LongestLog -benchtime 1x -timeout 30m ./node/internal/consensus
func BenchmarkRestartWithLongestLog(b *testing.B) {
	const dataMiB = 1024
	const entries = dataMiB<<20/512 - 1024
	for name, entryBytes := range map[string]int{"short": 1, "full": 370} {
		b.Run(name, func(b *testing.B) {
			cfg := clustertest.SingleNodeConfig(b)
			cfg.DiskTimeout = time.Minute
			snapshot := storeSnapshot(b, cfg, dataMiB)
			cfg.MaxEntryBytes = entryBytes
			n := clustertest.OpenReady(b, cfg)
			writes := appendEntries(b, n, snapshot+entries)
			status := n.Status()
			if status.Snapshot.Index != snapshot {
				b.Fatalf("snapshot index = %d, want it to stay at %d", status.Snapshot.Index, snapshot)
			}
			closeNode(b, n)
			before := processorTime(b)
			for b.Loop() {
				n, err := clustertest.Open(cfg, nil)
				if err == nil {
					err = n.WaitReady(b.Context())
				}
				if err != nil {
					b.Fatal(err)
				}
				closeNode(b, n)
			}
			b.ReportMetric((processorTime(b)-before).Seconds()/float64(b.N), "cpu-s/op")
			b.ReportMetric(float64(status.Log.Bytes>>20), "log-MiB")
			b.ReportMetric(float64(writes), "writes")
		})
	}
}

// storeSnapshot leaves a snapshot with values of 1 MiB in a new data directory, and returns its index.
func storeSnapshot(b *testing.B, cfg engine.Config, values int) (index uint64) {
	cfg.SnapshotThreshold = uint64(values)
	cfg.SnapshotBytes = math.MaxInt
	cfg.SnapshotInterval = time.Second
	cfg.TrailingLogs = 1
	n := clustertest.OpenReady(b, cfg)
	defer closeNode(b, n)
	value := make([]byte, 1<<20)
	for i := range values {
		if _, err := clustertest.Put(b.Context(), n, fmt.Append(nil, "large", i), value, engine.Condition{}); err != nil {
			b.Fatal(err)
		}
	}
	if !harness.Within(10*time.Minute, func() bool { return n.Status().Snapshot.Index > 0 }) {
		b.Fatal("the node has taken no snapshot")
	}
	return n.Status().Snapshot.Index
}

// appendEntries fills log entries with short writes until about the index last, and returns the number
// of writes.
func appendEntries(b *testing.B, n *engine.Node, last uint64) int64 {
	var writes atomic.Int64
	var all sync.WaitGroup
	for w := range 256 {
		all.Go(func() {
			batch := n.NewBatch()
			write := engine.Write{Key: fmt.Append(nil, "counter", w), Value: []byte("12345678")}
			for n.AppliedIndex() < last {
				for batch.Add(write) == nil {
					writes.Add(1)
				}
				if outcomes := batch.Do(b.Context()); len(outcomes) == 0 || outcomes[0].Err != nil {
					b.Errorf("outcomes = %+v, want successful writes", outcomes)
					return
				}
			}
		})
	}
	all.Wait()
	return writes.Load()
}

// processorTime returns the processor time that this process has used.
func processorTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func closeNode(tb testing.TB, n *engine.Node) {
	tb.Helper()
	if err := n.Close(); err != nil {
		tb.Fatal(err)
	}
}
