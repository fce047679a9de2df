package kv_test

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// A costlyCommand is a command that can be repeated indefinitely, against a state whose size must
// not affect its cost.
type costlyCommand struct {
	name    string
	setUp   func(m *kv.Machine, large bool)
	changes []kv.Change
	want    kv.Status
}

func costlyCommands() []costlyCommand {
	value := func(c string) func(*kv.Machine, bool) {
		return func(m *kv.Machine, large bool) {
			apply(m, put("text", "x"), put("k", strings.Repeat(c, pick(large, 1<<20, 10))))
		}
	}
	keys := func(m *kv.Machine, large bool) {
		loadKeys(m, pick(large, 9000, 10), func(i int) int { return i })
		apply(m, put("text", "x"))
	}
	overQuota := func(m *kv.Machine, large bool) {
		for i := range pick(large, 9000, 10) {
			apply(m, put(fmt.Sprint("key", i), ""))
		}
		apply(m, kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1}})
	}

	add := change(kv.ChangeAdd, "k", "", 1)
	fail := change(kv.ChangeAdd, "text", "", 1)
	deleteAll := change(kv.ChangeDeletePrefix, "key", "", 0)
	return []costlyCommand{
		{"touch", value("x"), []kv.Change{{Kind: kv.ChangeTouch, Key: []byte("k"), TTL: kv.MaxTTL}}, kv.StatusOK},
		{"add to text", value("x"), []kv.Change{add}, kv.StatusNotANumber},
		{"add to zeros and fail", value("0"), []kv.Change{add, fail}, kv.StatusNotANumber},
		{"delete prefix and fail", keys, []kv.Change{deleteAll, fail}, kv.StatusNotANumber},
		{"delete prefix over quota", overQuota, []kv.Change{deleteAll, {Key: []byte("a"), Value: make([]byte, 2<<20)}}, kv.StatusOverQuota},
	}
}

func pick(large bool, a, b int) int {
	if large {
		return a
	}
	return b
}

// start sets up a machine and returns a function that applies the command to it.
func (c costlyCommand) start(tb testing.TB, large bool) func() {
	m := new(kv.Machine)
	c.setUp(m, large)
	return func() {
		if got := apply(m, txnCommand(c.changes...))[0].Status; got != c.want {
			tb.Fatalf("%s: status = %d, want %d", c.name, got, c.want)
		}
	}
}

// Allocations stand in for time, since they are repeatable. Measuring them rules out running in
// parallel.
func TestCostOfCommandsDoesNotDependOnStoredData(t *testing.T) {
	for _, c := range costlyCommands() {
		small, large := allocatedBytes(c.start(t, false)), allocatedBytes(c.start(t, true))
		if large > small+20_000 {
			t.Errorf("%s allocates %d bytes with large data, but %d with small", c.name, large, small)
		}
	}
}

func BenchmarkCostlyCommands(b *testing.B) {
	for _, c := range costlyCommands() {
		for _, large := range []bool{false, true} {
			b.Run(fmt.Sprintf("%s/large=%t", c.name, large), func(b *testing.B) {
				run := c.start(b, large)
				for b.Loop() {
					run()
				}
			})
		}
	}
}

func TestFailedTransactionWakesNoOne(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	apply(m, put("a", ""), put("text", "x"))
	m.OnChange(func(key string) { t.Errorf("OnChange was called for %q", key) })
	apply(m, txnCommand(change(kv.ChangeDeletePrefix, "a", "", 0), change(kv.ChangePut, "b", "", 0), change(kv.ChangeAdd, "text", "", 1)))
}

func FuzzAddAcceptsSameNumbersAsParseInt(f *testing.F) {
	for _, digits := range []string{"", "7", "9223372036854775807", "9223372036854775808", "10000000000000000000", "-1", "x"} {
		for zeros := range 23 {
			f.Add(strings.Repeat("0", zeros) + digits)
			f.Add("-" + strings.Repeat("0", zeros) + digits)
		}
	}

	f.Fuzz(func(t *testing.T, value string) {
		m := new(kv.Machine)
		apply(m, put("n", value), txnCommand(change(kv.ChangeAdd, "n", "", 0)))

		want := value
		if n, err := strconv.ParseInt(value, 10, 64); err == nil {
			want = strconv.FormatInt(n, 10)
		}
		if it, _ := m.Get([]byte("n")); string(it.Value) != want {
			t.Errorf("%q + 0 = %q, want %q", value, it.Value, want)
		}
	})
}

// changeKeys deletes or overwrites n keys in random order. It returns a function that reads these
// changes in pages.
func changeKeys(tb testing.TB, n int, deleted bool) func() {
	m := new(kv.Machine)
	loadKeys(m, n, func(i int) int { return i })
	start, _ := m.Items().Changes("key", kv.Position{}, func(string, kv.Item) {})
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(n) {
		key := string(scaleKey(nil, i))
		apply(m, put(key, ""))
		if deleted {
			apply(m, del(key))
		}
		if deleted && i%10 == 0 { // some keys have two tombstones
			apply(m, put(key, ""), del(key))
		}
	}

	return func() {
		var want []byte
		read := 0
		visit := func(key string, it kv.Item) {
			if want = scaleKey(want[:0], read); key != string(want) || (it.Rev == 0) != deleted {
				tb.Fatalf("change %d = %q with revision %d, want %q", read, key, it.Rev, want)
			}
			read++
		}
		for position, more := start, true; more; {
			position, more, _ = m.Items().ChangesPage("key", position, kv.Paging{MaxKeys: 1000, MaxBytes: math.MaxInt}, visit)
		}
		if read != n {
			tb.Fatalf("read %d changes, want %d", read, n)
		}
	}
}

func TestCatchingUpOnDeletionsIsLinear(t *testing.T) {
	small, large := allocatedBytes(changeKeys(t, 8_000, true)), allocatedBytes(changeKeys(t, 80_000, true))
	if large > 20*small {
		t.Errorf("ten times as many deletions allocate %d bytes instead of %d", large, small)
	}
}

func BenchmarkCatchUp(b *testing.B) {
	for _, n := range []int{15_000, 150_000} {
		for _, deleted := range []bool{false, true} {
			b.Run(fmt.Sprintf("keys=%d/deleted=%t", n, deleted), func(b *testing.B) {
				run := changeKeys(b, n, deleted)
				for b.Loop() {
					run()
				}
			})
		}
	}
}

// BenchmarkFullEntry applies the slowest entries that a leader builds by default: 22,000 changes
// scattered over a million keys, or three transactions that each delete 10,000 keys (see package
// batch). Reads wait for an entry, so none should take more than about 250 ms.
func BenchmarkFullEntry(b *testing.B) {
	const keys = 1_000_000
	key := func(i int) []byte { return []byte{byte(i / 10_000), byte(i % 10_000 / 100), byte(i % 100)} }
	loaded := new(kv.Machine)
	for i := range keys {
		apply(loaded, kv.Command{Op: kv.OpPut, Key: key(i), Value: []byte("1"), TTL: kv.MaxTTL - uint64(i*7919%keys)})
	}
	state := snapshot(b, loaded)

	scattered := func(kind kv.ChangeKind, ttl uint64) (commands []kv.Command) {
		for i := 0; i < 22_000; {
			c := txnCommand()
			for ; len(c.Txn.Changes) < 100; i++ {
				c.Txn.Changes = append(c.Txn.Changes, kv.Change{Kind: kind, Key: key(i * 7907 % keys), TTL: ttl})
			}
			commands = append(commands, c)
		}
		return commands
	}
	deletePrefix := func(i byte) kv.Command { return txnCommand(kv.Change{Kind: kv.ChangeDeletePrefix, Key: []byte{i}}) }

	for name, commands := range map[string][]kv.Command{
		"put":           scattered(kv.ChangePut, 1e9),
		"delete":        scattered(kv.ChangeDelete, 0),
		"add":           scattered(kv.ChangeAdd, 0),
		"touch":         scattered(kv.ChangeTouch, 1e9),
		"delete prefix": {deletePrefix(1), deletePrefix(2), deletePrefix(3)},
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				m, err := kv.ReadSnapshot(bytes.NewReader(state))
				if err != nil {
					b.Fatal(err)
				}
				m.Items() // forces every page to be copied
				b.StartTimer()
				apply(m, commands...)
			}
		})
	}
}
