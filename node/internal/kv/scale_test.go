package kv_test

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

// BenchmarkScale measures how the number of keys affects memory use, the cost of views and
// snapshots, and write latency during a snapshot. To run a single size:
//
//	go test -run xxx -bench 'Scale/.*/1000000$' -benchtime 1x ./node/internal/kv
func BenchmarkScale(b *testing.B) {
	for _, o := range []struct {
		name  string
		order func(i, keys int) int
	}{
		{"ascending", func(i, _ int) int { return i }},
		// Multiplying by a prime visits every key exactly once.
		{"random", func(i, keys int) int { return int(uint64(i) * 2654435761 % uint64(keys)) }},
	} {
		for _, keys := range []int{1e3, 1e4, 1e5, 1e6, 1e7} {
			b.Run(fmt.Sprintf("%s/%d", o.name, keys), func(b *testing.B) {
				for b.Loop() {
					benchmarkScale(b, keys, func(i int) int { return o.order(i, keys) })
				}
			})
		}
	}
}

const scaleValueBytes = 256

func scaleKey(b []byte, n int) []byte { return fmt.Appendf(b, "key%09d", n) }

// loadKeys writes the given number of keys, 64 per entry.
func loadKeys(m *kv.Machine, keys int, order func(int) int) {
	e := kv.Entry{Term: 1, Commands: make([]kv.Command, 64)}
	value := bytes.Repeat([]byte("v"), scaleValueBytes)
	var dst []kv.Result
	for i := 0; i < keys; i += len(e.Commands) {
		e.Commands = e.Commands[:min(len(e.Commands), keys-i)]
		for k := range e.Commands {
			e.Commands[k] = kv.Command{Op: kv.OpPut, Key: scaleKey(e.Commands[k].Key[:0], order(i+k)), Value: value}
		}
		dst = m.Apply(m.Index()+1, 1, &e, dst[:0])
	}
}

// liveHeapBytes returns the size of the heap after garbage collection.
func liveHeapBytes() float64 {
	runtime.GC()
	runtime.GC() // collect objects finalized by the first cycle
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// cpuMillis returns the CPU time used by this process, in milliseconds. It is less sensitive than
// wall time to other load on the machine.
func cpuMillis() float64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		panic(err)
	}
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e6
}

func benchmarkScale(b *testing.B, keys int, order func(int) int) {
	b.Helper()
	before := liveHeapBytes()
	m := new(kv.Machine)
	spent := cpuMillis()
	loadKeys(m, keys, order)
	spent = cpuMillis() - spent
	if m.Len() != keys {
		b.Fatalf("after loading: got %d keys, want %d", m.Len(), keys)
	}

	payload := float64(len(scaleKey(nil, 0)) + scaleValueBytes)
	b.ReportMetric((liveHeapBytes()-before)/float64(keys)-payload, "B/key-beyond")
	b.ReportMetric(1e6*spent/float64(keys), "CPU-ns/put")
	loadKeys(m, keys, order) // overwrite before taking a view, which would pin the old values
	b.ReportMetric((liveHeapBytes()-before)/float64(keys)-payload, "B/key-beyond-overwritten")
	b.ReportMetric(0, "ns/op")

	start := time.Now()
	v := m.View()
	b.ReportMetric(float64(time.Since(start).Nanoseconds()), "ns/view")
	spent = cpuMillis()
	if _, err := v.WriteTo(io.Discard); err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(cpuMillis()-spent, "CPU-ms/write")

	b.ReportMetric(maxApplyMillis(m, keys, nil), "ms/longest-apply")
	b.ReportMetric(maxApplyMillis(m, keys, m.View()), "ms/longest-apply-beside-snapshot")

	var snapshot bytes.Buffer
	if _, err := m.View().WriteTo(&snapshot); err != nil {
		b.Fatal(err)
	}
	m, v = nil, nil
	before, spent = liveHeapBytes(), cpuMillis()
	restored, err := kv.ReadSnapshot(&snapshot)
	if err != nil {
		b.Fatalf("ReadSnapshot: %v", err)
	}
	if restored.Len() != keys {
		b.Fatalf("restored %d keys, want %d", restored.Len(), keys)
	}
	b.ReportMetric(cpuMillis()-spent, "CPU-ms/restore")
	b.ReportMetric((liveHeapBytes()-before)/float64(keys)-payload, "B/key-beyond-restored")
	runtime.KeepAlive(snapshot)
	runtime.KeepAlive(restored)
}

// maxApplyMillis returns the worst latency of a single write while v is being written as a
// snapshot. If v is nil, it measures for 200 ms instead.
func maxApplyMillis(m *kv.Machine, keys int, v *kv.View) float64 {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if v != nil {
			_, _ = v.WriteTo(io.Discard) // cannot fail
		} else {
			time.Sleep(200 * time.Millisecond)
		}
	}()

	var worst time.Duration
	e := kv.Entry{Term: 1, Commands: make([]kv.Command, 1)}
	e.Commands[0] = kv.Command{Op: kv.OpPut, Value: bytes.Repeat([]byte("w"), scaleValueBytes)}
	var dst []kv.Result
	for {
		select {
		case <-done:
			return float64(worst.Microseconds()) / 1000
		default:
		}

		e.Commands[0].Key = scaleKey(e.Commands[0].Key[:0], rand.IntN(keys))
		start := time.Now()
		dst = m.Apply(m.Index()+1, 1, &e, dst[:0])
		worst = max(worst, time.Since(start))
		runtime.Gosched()
	}
}
