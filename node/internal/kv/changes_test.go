package kv_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

// A mirror is a client's copy of the keys under a prefix. It only tracks their revisions.
type mirror struct {
	prefix, since string
	revs          map[string]uint64
}

func newMirror(prefix string) *mirror { return &mirror{prefix: prefix, revs: map[string]uint64{}} }

// read applies one page of changes, or all of them if limit is 0, and returns the changed keys.
func (client *mirror) read(t testing.TB, items kv.Items, limit int) (keys []string, more bool, err error) {
	t.Helper()
	position, err := kv.ParsePosition(client.since, "cluster", client.prefix)
	if err != nil {
		t.Fatalf("ParsePosition(%q): %v", client.since, err)
	}

	visit := func(key string, it kv.Item) {
		if len(keys) > 0 && key <= keys[len(keys)-1] {
			t.Fatalf("got key %q after %q, want ascending order", key, keys[len(keys)-1])
		}
		keys = append(keys, key)
		client.revs[key] = it.Rev
		if it.Rev == 0 {
			delete(client.revs, key)
		}
	}

	if limit == 0 {
		position, err = items.Changes(client.prefix, position, visit)
	} else {
		position, more, err = items.ChangesPage(client.prefix, position, kv.Paging{MaxKeys: limit, MaxBytes: math.MaxInt}, visit)
	}
	if err == nil {
		client.since = position.Text("cluster", client.prefix)
	}
	return keys, more, err
}

func revisions(items kv.Items, prefix string) map[string]uint64 {
	revs := map[string]uint64{}
	for key, it := range items.All(prefix, "") {
		revs[key] = it.Rev
	}
	return revs
}

func txnCommand(changes ...kv.Change) kv.Command {
	return kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Changes: changes, Checksum: 1}}
}

// randomChange returns a random write, which may be a transaction that deletes keys and then rolls
// back.
func randomChange(random *rand.Rand) kv.Command {
	key := fmt.Sprintf("%c/%03d", 'a'+random.IntN(3), random.IntN(300))
	switch random.IntN(20) {
	case 0, 1, 2:
		return del(key)
	case 3:
		return txnCommand(kv.Change{Kind: kv.ChangeDeletePrefix, Key: []byte(key[:4])})
	case 4:
		return txnCommand(kv.Change{Kind: kv.ChangeTouch, Key: []byte(key), TTL: 30})
	case 5:
		return txnCommand(kv.Change{Kind: kv.ChangeDeletePrefix, Key: []byte(key[:2])},
			kv.Change{Key: []byte("text")}, kv.Change{Kind: kv.ChangeAdd, Key: []byte("text")})
	case 6, 7:
		return txnCommand(kv.Change{Key: []byte(key), TTL: 20})
	}
	return put(key, "v")
}

// Clients read pages of random sizes from nodes with random lag, while the keys are modified in
// every possible way.
func TestClientIsInSyncAfterReadingAllChanges(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	m := new(kv.Machine)
	mirrors := []*mirror{newMirror(""), newMirror("a/"), newMirror("b/"), newMirror("b/1"), newMirror("c/")}

	var states []kv.Items
	complete := 0
	for step := range uint64(6000) {
		m.Apply(step+1, 1, &kv.Entry{Term: 1, Elapsed: step, Commands: []kv.Command{randomChange(random)}}, nil)
		states = append(states, m.Items())

		client := mirrors[random.IntN(len(mirrors))]
		if random.IntN(100) == 0 {
			*client = *newMirror(client.prefix)
		}
		items := states[max(0, len(states)-1-random.IntN(12))]
		_, more, err := client.read(t, items, []int{0, 1, 1, 2, 5, 5, 40}[random.IntN(7)])
		if errors.Is(err, kv.ErrAhead) || more {
			continue
		}

		complete++
		if err != nil {
			t.Fatalf("step %d: reading changes under %q: %v", step, client.prefix, err)
		}
		if want := revisions(items, client.prefix); !maps.Equal(client.revs, want) {
			t.Fatalf("step %d: client's copy of the keys under %q differs from the store (-want +got):\n%s", step, client.prefix, cmp.Diff(want, client.revs))
		}
	}

	if complete < 1000 {
		t.Errorf("clients caught up with the change feed %d times in total, want at least 1000", complete)
	}
}

func TestChangeFeedOmitsUnchangedKeys(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	apply(m, put("p/a", "v"), put("p/b", "v"), put("p/c", "v"), put("p/d", "v"))
	client := newMirror("p/")
	for i, wantMore := range []bool{true, false} {
		if _, more, _ := client.read(t, m.Items(), 2); more != wantMore {
			t.Fatalf("page %d of the initial listing: more pages follow = %t, want %t", i+1, more, wantMore)
		}
	}

	apply(m, put("o", "v"), put("q", "v"), del("q"), del("p/missing"), del("p/a"), put("p/a", "v"), del("p/b"),
		txnCommand(kv.Change{Kind: kv.ChangeTouch, Key: []byte("p/c"), TTL: 1e9}),
		txnCommand(kv.Change{Kind: kv.ChangeDelete, Key: []byte("p/d")}, kv.Change{Kind: kv.ChangeAdd, Key: []byte("o")}))

	keys, _, err := client.read(t, m.Items(), 10)
	if err != nil {
		t.Fatalf("reading changes: %v", err)
	}
	if diff := cmp.Diff([]string{"p/a", "p/b"}, keys); diff != "" {
		t.Errorf("changed keys (-want +got):\n%s", diff)
	}
}

func TestChangeHistoryIsNotRestoredFromSnapshot(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	apply(m, put("a", ""), put("b", ""))
	complete, partial, current := newMirror(""), newMirror(""), newMirror("")
	_, _, _ = complete.read(t, m.Items(), 0)
	_, _, _ = partial.read(t, m.Items(), 1)
	apply(m, del("a"))
	_, _, _ = current.read(t, m.Items(), 0)

	loaded, err := kv.ReadSnapshot(bytes.NewReader(snapshot(t, m)))
	if err != nil {
		t.Fatal(err)
	}

	for client, want := range map[*mirror]error{complete: kv.ErrTooOld, partial: kv.ErrTooOld, current: nil} {
		if _, _, err := client.read(t, loaded.Items(), 10); !errors.Is(err, want) {
			t.Errorf("reading changes for a client with keys %v: error = %v, want %v", client.revs, err, want)
		}
	}
}

// Loading a snapshot forgets every removal, just as a flood of them under another prefix does.
func TestUnchangedPrefixNeedsNoHistory(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		prefix  string
		changes []kv.Command
		want    error
	}{
		"unchanged":           {"p/", nil, nil},
		"empty":               {"empty/", nil, nil},
		"created and removed": {"p/", []kv.Command{put("p/c", ""), del("p/c")}, nil},
		"oldest removed":      {"p/", []kv.Command{del("p/a")}, kv.ErrTooOld},
		"all removed":         {"p/", []kv.Command{del("p/a"), del("p/b")}, kv.ErrTooOld},
		"one replaced":        {"p/", []kv.Command{del("p/a"), put("p/c", "")}, kv.ErrTooOld},
	} {
		m := new(kv.Machine)
		apply(m, put("p/a", ""), put("p/b", ""), put("q", ""))
		client := newMirror(test.prefix)
		_, _, _ = client.read(t, m.Items(), 10)
		apply(m, append(test.changes, del("q"))...)

		m = roundTrip(t, m)
		for _, limit := range []int{0, 10} {
			old := *client
			keys, _, err := old.read(t, m.Items(), limit)
			if !errors.Is(err, test.want) {
				t.Errorf("%s, limit %d: error = %v, want %v", name, limit, err, test.want)
			}
			if len(keys) > 0 {
				t.Errorf("%s, limit %d: changed keys = %q, want none", name, limit, keys)
			}
		}
	}
}

// Many short keys grow the tombstone list's backing array. Long keys that are trimmed later must
// not stay pinned in its unused part. This test measures the heap, so it cannot run in parallel.
func TestTombstoneMemoryIsBounded(t *testing.T) {
	before := liveHeapBytes()
	m := new(kv.Machine)
	for range 210_000 {
		apply(m, put("12345678", ""), del("12345678"))
	}

	long := strings.Repeat("k", 4096-32)
	client := newMirror("k")
	for range 4 {
		_, _, _ = client.read(t, m.Items(), 0)
		apply(m, put("kept", "")) // an unchanged prefix would need no tombstones
		for range 2048 {          // exactly 8 MiB
			apply(m, put(long, ""), del(long))
		}
		old := *client
		if _, _, err := client.read(t, m.Items(), 0); err != nil {
			t.Fatalf("reading changes after removing 8 MiB of keys: %v", err)
		}

		apply(m, put("k", ""), del("k"))
		if _, _, err := old.read(t, m.Items(), 0); !errors.Is(err, kv.ErrTooOld) {
			t.Fatalf("reading changes after exceeding the tombstone limit: error = %v, want ErrTooOld", err)
		}
	}

	if used := liveHeapBytes() - before; used > 12<<20 {
		t.Errorf("tombstones use %.0f bytes, want at most 12 MiB", used)
	}
	runtime.KeepAlive(m)
}

func FuzzPosition(f *testing.F) {
	m := new(kv.Machine)
	apply(m, put("p/a", ""), put("p/b", ""))
	client := newMirror("p/")
	_, _, _ = client.read(f, m.Items(), 1)
	f.Add(client.since)
	f.Add(client.since[:len(client.since)-2])
	f.Add("AAAA")

	f.Fuzz(func(t *testing.T, text string) {
		position, err := kv.ParsePosition(text, "cluster", "p/")
		if err != nil || text == "" {
			return
		}
		_, _ = m.Items().Changes("p/", position, func(string, kv.Item) {})

		if _, err := kv.ParsePosition(text, "other", "p/"); err == nil {
			t.Errorf("ParsePosition(%q) succeeded for a different cluster, want an error", text)
		}
		if _, err := kv.ParsePosition(text, "cluster", "p"); err == nil {
			t.Errorf("ParsePosition(%q) succeeded for a different prefix, want an error", text)
		}
	})
}
