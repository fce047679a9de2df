package engine

import (
	"bytes"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/fsm"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// filled returns a state machine with the keys k000000, k000001, …, which all have the same value.
func filled(keys int, value []byte) *fsm.FSM {
	f := fsm.New(func(err error) { panic(err) })
	e := kv.Entry{Term: 1, Commands: make([]kv.Command, keys)}
	for i := range e.Commands {
		e.Commands[i] = kv.Command{Op: kv.OpPut, Key: fmt.Appendf(nil, "k%06d", i), Value: value}
	}
	f.ReplaceState(machineWith(&e))
	return f
}

// One writer writes a, then z, then a, and so on. In each state, a is equal to z, or one ahead. A
// read must pass many other keys between these two.
func TestOneState(t *testing.T) {
	t.Parallel()
	f := filled(500, []byte("v"))
	keys := [][]byte{[]byte("a")}
	for i := range 500 {
		keys = append(keys, fmt.Appendf(nil, "k%06d", i))
	}
	keys = append(keys, []byte("z"))
	check := func(what string, a, b []byte) {
		if x, y := number(a), number(b); x < y || y < x-1 {
			t.Errorf("%s: got %d and %d, which no state had; want the second to be equal or one less", what, x, y)
		}
	}
	var readers sync.WaitGroup
	var done atomic.Bool
	readers.Go(func() {
		for !done.Load() && !t.Failed() {
			p := itemsOf(f, keys)
			check("getMany", p.Items[0].Value, p.Items[len(keys)-1].Value)
		}
	})
	readers.Go(func() {
		for !done.Load() && !t.Failed() {
			if p := (Reader{f}).Scan(Range{Limit: MaxReadKeys}); len(p.Items) == len(keys) {
				check("scan", p.Items[0].Value, p.Items[len(p.Items)-1].Value)
			}
		}
	})
	for i := range 3_000 {
		e := kv.AppendEntry(nil, 1, 0, 1)
		e = kv.AppendCommand(e, &kv.Command{Op: kv.OpPut, Key: []byte([]string{"a", "z"}[i%2]), Value: fmt.Append(nil, i/2+1)})
		f.Apply(&raft.Log{Index: uint64(i + 2), Term: 1, Type: raft.LogCommand, Data: e})
	}
	done.Store(true)
	readers.Wait()
}

func number(b []byte) int {
	i, _ := strconv.Atoi(string(b)) // 0 if the key does not exist yet
	return i
}

// The keys and values of a page have at most 4 MiB.
func TestPageIsBoundedInBytes(t *testing.T) {
	t.Parallel()
	f := filled(20, make([]byte, 1<<20-len("k000000")))
	p := (Reader{f}).Scan(Range{Limit: MaxReadKeys})
	if len(p.Items) != 4 || string(p.Next) != "k000004" {
		t.Errorf("Scan: got %d items and next key %q, want 4 and k000004", len(p.Items), p.Next)
	}
}

// BenchmarkScan measures how long it takes to find the 1000 items of a page.
func BenchmarkScan(b *testing.B) {
	value := bytes.Repeat([]byte("v"), 256)
	f := filled(100_000, value)
	for i := range f.Machine.Len() { // spread the items in memory, as separate entries would
		key := fmt.Appendf(nil, "k%06d", i*7919%100_000)
		f.Machine.Apply(uint64(i+2), 1, &kv.Entry{Term: 1, Commands: []kv.Command{{Op: kv.OpPut, Key: key, Value: value}}}, nil)
	}
	b.Run("find", func(b *testing.B) {
		b.ReportAllocs()
		var p Page
		for i := 0; b.Loop(); i++ {
			p = (Reader{f}).Scan(Range{Prefix: []byte("k"), Start: fmt.Appendf(nil, "k%06d", i*1009%99_000), Limit: MaxReadKeys})
		}
		if len(p.Items) != MaxReadKeys {
			b.Fatalf("Scan: got %d items, want %d", len(p.Items), MaxReadKeys)
		}
	})
	b.Run("getmany", func(b *testing.B) {
		keys := make([][]byte, MaxReadKeys)
		for i := range keys {
			keys[i] = fmt.Appendf(nil, "k%06d", i*7919%100_000)
		}
		b.ReportAllocs()
		for b.Loop() {
			itemsOf(f, keys)
		}
	})
}

func machineWith(e *kv.Entry) *kv.Machine {
	m := new(kv.Machine)
	m.Apply(1, 1, e, nil)
	return m
}
