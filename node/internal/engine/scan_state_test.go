package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
)

// startWithKeys starts a single-node cluster and sets the keys k000000, k000001, … to value. It
// returns the node and a Reader for it.
func startWithKeys(tb testing.TB, keys int, value []byte) (*engine.Node, engine.Reader) {
	tb.Helper()
	n := clustertest.OpenReady(tb, clustertest.SingleNodeConfig(tb))
	tb.Cleanup(func() { n.Close() })

	b := n.NewBatch()
	flush := func() {
		for _, o := range b.Do(tb.Context()) {
			if o.Err != nil {
				tb.Fatal(o.Err)
			}
		}
	}
	for i := range keys {
		w := engine.Write{Key: fmt.Appendf(nil, "k%06d", i*7919%keys), Value: value} // scatter the items in memory
		for errors.Is(b.Add(w), consensus.ErrBatchFull) {
			flush()
		}
	}
	flush()

	state, err := n.Reader(tb.Context(), clustertest.Linearizable)
	if err != nil {
		tb.Fatal(err)
	}
	return n, state
}

var eventual = engine.ReadOptions{Level: engine.Eventual}

// The writer increments keys "a" and "z" in turn, so "a" is always equal to "z" or one ahead.
// Readers must see that even though they visit many other keys in between.
func TestLargeReadsAreAtomic(t *testing.T) {
	t.Parallel()
	n, state := startWithKeys(t, 500, []byte("v"))
	keys := [][]byte{[]byte("a")}
	for i := range 500 {
		keys = append(keys, fmt.Appendf(nil, "k%06d", i))
	}
	keys = append(keys, []byte("z"))
	check := func(desc string, a, b []byte) {
		if x, y := atoi(a), atoi(b); x < y || y < x-1 {
			t.Errorf("%s was not atomic: first counter = %d and last = %d, want the last to be equal or one behind", desc, x, y)
		}
	}

	var readers sync.WaitGroup
	var done atomic.Bool
	readers.Go(func() {
		for !done.Load() && !t.Failed() {
			p, err := getMany(t.Context(), n, keys, eventual)
			if err != nil {
				t.Error(err)
				return
			}
			check("GetMany", p.Items[0].Value, p.Items[len(keys)-1].Value)
		}
	})
	readers.Go(func() {
		for !done.Load() && !t.Failed() {
			if p := state.Scan(engine.Range{Limit: engine.MaxReadKeys}); len(p.Items) == len(keys) {
				check("Scan", p.Items[0].Value, p.Items[len(p.Items)-1].Value)
			}
		}
	})

	for i := range 1_000 {
		w := engine.Write{Key: []byte([]string{"a", "z"}[i%2]), Value: fmt.Append(nil, i/2+1)}
		if _, err := n.Do(t.Context(), w); err != nil {
			t.Error(err)
			break
		}
	}
	done.Store(true)
	readers.Wait()
}

// A page holds at most 4 MiB of keys and values.
func TestScanLimitsPageSize(t *testing.T) {
	t.Parallel()
	_, state := startWithKeys(t, 20, make([]byte, 1<<20-len("k000000")))

	p := state.Scan(engine.Range{Limit: engine.MaxReadKeys})
	if len(p.Items) != 4 {
		t.Errorf("Scan returned %d items, want 4", len(p.Items))
	}
	if string(p.Next) != "k000004" {
		t.Errorf("first key of the next page = %q, want k000004", p.Next)
	}
}

// BenchmarkScan measures how long it takes to look up a page of 1000 items.
func BenchmarkScan(b *testing.B) {
	value := bytes.Repeat([]byte("v"), 256)
	n, state := startWithKeys(b, 100_000, value)

	b.Run("find", func(b *testing.B) {
		b.ReportAllocs()
		var p engine.Page
		for i := 0; b.Loop(); i++ {
			start := fmt.Appendf(nil, "k%06d", i*1009%99_000)
			p = state.Scan(engine.Range{Prefix: []byte("k"), Start: start, Limit: engine.MaxReadKeys})
		}
		if len(p.Items) != engine.MaxReadKeys {
			b.Fatalf("Scan: got %d items, want %d", len(p.Items), engine.MaxReadKeys)
		}
	})

	b.Run("getmany", func(b *testing.B) {
		keys := make([][]byte, engine.MaxReadKeys)
		for i := range keys {
			keys[i] = fmt.Appendf(nil, "k%06d", i*7919%100_000)
		}
		b.ReportAllocs()
		for b.Loop() {
			if _, err := getMany(b.Context(), n, keys, eventual); err != nil {
				b.Fatal(err)
			}
		}
	})
}
