package kv_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// Nodes repack at different times, so it must have no effect on results, snapshots or existing views.
func TestRepackDoesNotChangeState(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	plain, repacked := new(kv.Machine), new(kv.Machine)
	var cursor kv.RepackCursor
	passes := 0

	for step := range uint64(300) {
		entry := kv.Entry{Term: 1, Elapsed: step, Commands: []kv.Command{randomChange(random)}}
		for range 40 {
			c := put(fmt.Sprint("shared/prefix/", random.IntN(9000)), strings.Repeat("v", random.IntN(300)))
			switch random.IntN(4) {
			case 0:
				c = del(string(c.Key))
			case 1:
				c.TTL = 1 + random.Uint64N(400)
			}
			entry.Commands = append(entry.Commands, c)
		}
		plain.Apply(step+1, 1, &entry, nil)
		repacked.Apply(step+1, 1, &entry, nil)

		if step%50 == 0 {
			view := repacked.Items()
			want := revisions(view, "")
			defer func() {
				if !maps.Equal(revisions(view, ""), want) {
					t.Errorf("the view from step %d has changed", step)
				}
			}()
		}
		if repacked.Repack(&cursor) {
			cursor = kv.RepackCursor{}
			passes++
		}
	}

	if passes < 10 || passes > 250 {
		t.Errorf("got %d passes, want many that take several steps", passes)
	}
	if !bytes.Equal(snapshot(t, plain), snapshot(t, repacked)) {
		t.Error("the snapshots differ")
	}
	all := kv.Range{IsPrefix: true}
	if got, want := repacked.Summarize(all), plain.Summarize(all); got != want {
		t.Errorf("summary = %+v, want %+v", got, want)
	}
}

// This test measures the heap, so it cannot run in parallel.
func TestRepackFreesSparseSpans(t *testing.T) {
	spanBytes := func() int64 {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapInuse)
	}

	for name, command := range map[string]func(i int) kv.Command{
		"long values": func(i int) kv.Command { return put(fmt.Sprint(i), strings.Repeat("v", 500)) },
		"long keys that expire": func(i int) kv.Command {
			c := put(fmt.Sprintf("%0250d", i), "")
			c.TTL = 1e12
			return c
		},
	} {
		const keys = 60_000
		before := spanBytes()
		m := new(kv.Machine)
		for i := range keys {
			apply(m, command(i))
		}
		for i := range keys {
			if i%8 != 0 {
				apply(m, del(string(command(i).Key)))
			}
		}

		sparse := spanBytes() - before
		for cursor := new(kv.RepackCursor); !m.Repack(cursor); {
		}
		if packed := spanBytes() - before; packed > sparse/2 {
			t.Errorf("%s: the heap went from %d to %d bytes, want it to halve", name, sparse, packed)
		}
		runtime.KeepAlive(m)
	}
}
