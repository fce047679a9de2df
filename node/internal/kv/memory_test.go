package kv_test

import (
	"bytes"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// The overhead per key must be small, whether the keys were written in random order or restored
// from a snapshot. This test measures the heap, so it cannot run in parallel.
func TestMemoryOverheadPerKeyIsSmall(t *testing.T) {
	const keys, maxOverhead = 100_000, 64
	payload := float64(len(scaleKey(nil, 0)) + scaleValueBytes)
	check := func(desc string, keep any, before float64) {
		t.Helper()
		if perKey := (liveHeapBytes()-before)/keys - payload; perKey > maxOverhead {
			t.Errorf("%s: overhead = %.0f bytes per key, want at most %d", desc, perKey, maxOverhead)
		}
		runtime.KeepAlive(keep)
	}

	before := liveHeapBytes()
	m := new(kv.Machine)
	loadKeys(m, keys, func(i int) int { return i * 7919 % keys })
	check("in random order", m, before)

	data := snapshot(t, m)
	before = liveHeapBytes()
	restored, err := kv.ReadSnapshot(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	check("restored", restored, before)

	// Freeing either of these would make the restored machine look smaller.
	runtime.KeepAlive(m)
	runtime.KeepAlive(data)
}

// Overwriting or deleting a key frees its old value, even if its page has been split. This test
// measures the heap, so it cannot run in parallel.
func TestOldValuesAreFreed(t *testing.T) {
	const keys, maxOverhead = 100_000, 64
	for _, c := range []struct {
		name     string
		restored bool
		order    func(i int) int
	}{
		{"written in order", false, func(i int) int { return i }},
		{"written in random order", false, func(i int) int { return i * 7919 % keys }},
		{"restored", true, func(i int) int { return i }},
	} {
		before := liveHeapBytes()
		m := new(kv.Machine)
		loadKeys(m, keys, c.order)
		if c.restored {
			m = roundTrip(t, m)
		}
		check := func(desc string, left int) {
			t.Helper()
			if perKey := (liveHeapBytes()-before)/keys - float64(left); perKey > maxOverhead {
				t.Errorf("%s, then %s: overhead = %.0f bytes per key, want at most %d", c.name, desc, perKey, maxOverhead)
			}
		}

		loadKeys(m, keys, c.order)
		check("overwritten", len(scaleKey(nil, 0))+scaleValueBytes)

		for i := range keys {
			if i%64 != 0 { // keep one key in every page
				apply(m, kv.Command{Op: kv.OpDelete, Key: scaleKey(nil, i)})
			}
		}
		check("deleted", (len(scaleKey(nil, 0))+scaleValueBytes)/64)
		runtime.KeepAlive(m)
	}
}

// Get must not allocate, regardless of the key's length.
func TestGetDoesNotAllocate(t *testing.T) {
	m, long := new(kv.Machine), strings.Repeat("long", 500)
	apply(m, put("key", "value"), put(long, "value"))

	for _, key := range [][]byte{[]byte("key"), []byte(long), []byte(long + "er")} {
		items := m.Items()
		if n := testing.AllocsPerRun(100, func() {
			m.Get(key)
			items.Get(key)
		}); n != 0 {
			t.Errorf("Get with a %d-byte key: got %v allocations, want 0", len(key), n)
		}
	}
}

// Taking a view is O(1), and each write afterwards copies only a few pages.
func TestTakingSnapshotDoesNotCopyKeys(t *testing.T) {
	m := new(kv.Machine)
	// A view allocates itself and its trees. A write copies a page and its two arrays at each
	// level.
	const keys, viewAllocs, pageAllocs = 100_000, 16, 12
	loadKeys(m, keys, func(i int) int { return i })
	if n := testing.AllocsPerRun(10, func() { m.View() }); n > viewAllocs {
		t.Errorf("taking an in-memory snapshot of %d keys: got %v allocations, want at most %d", keys, n, viewAllocs)
	}

	i := 0
	allocsPerWrite := func() float64 {
		return testing.AllocsPerRun(10, func() {
			apply(m, put(string(scaleKey(nil, i*7919%keys)), "v"))
			i++
		})
	}
	baseline := allocsPerWrite()

	var views []*kv.View
	withView := testing.AllocsPerRun(10, func() {
		views = append(views, m.View())
		apply(m, put(string(scaleKey(nil, i*7919%keys)), "v"))
		i++
	})
	if withView > baseline+viewAllocs+pageAllocs {
		t.Errorf("allocations per write rose from %v to %v after a snapshot, want an increase of at most %d", baseline, withView, viewAllocs+pageAllocs)
	}
	if got := allocsPerWrite(); got > baseline+pageAllocs {
		t.Errorf("once snapshots stopped, a write made %v allocations, want at most %v", got, baseline+pageAllocs)
	}
}

// Keys and values of any size survive a snapshot, including records that straddle a buffer
// boundary.
func TestRestoreKeepsEveryKey(t *testing.T) {
	t.Parallel()
	for _, keys := range []int{0, 1, 63, 64, 65, 4096, 4097, 20_000} {
		m := new(kv.Machine)
		want := make(map[string]string)
		for i := range keys {
			key, value := fmt.Sprint(i), strings.Repeat(fmt.Sprint(i), i%50)
			switch i {
			case 40:
				value = strings.Repeat("v", 256<<10) // the size of the read buffer
			case 41:
				value = strings.Repeat("w", 3<<20)
			case 42:
				key = strings.Repeat("k", 300<<10)
			}
			want[key] = value
			apply(m, put(key, value))
		}

		restored := roundTrip(t, m)
		if restored.Len() != len(want) {
			t.Errorf("%d keys were restored, want %d", restored.Len(), len(want))
		}
		for key, value := range want {
			it, ok := restored.Get([]byte(key))
			if !ok {
				t.Errorf("%d keys: %.20q is missing after the restore", keys, key)
				continue
			}
			if string(it.Value) != value {
				t.Errorf("%d keys: restored value of %.20q = %.20q, want %.20q", keys, key, it.Value, value)
			}

			before, _ := m.Get([]byte(key))
			if it.Rev != before.Rev {
				t.Errorf("%d keys: restored revision of %.20q = %d, want %d", keys, key, it.Rev, before.Rev)
			}
			if it.Writes != before.Writes {
				t.Errorf("%d keys: restored write count of %.20q = %d, want %d", keys, key, it.Writes, before.Writes)
			}
		}
	}
}
