package kv_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

// scan calls Items.Scan and returns the visited items as "key=value" strings.
func scan(m *kv.Machine, prefix, start string, limit, maxBytes int) (got []string, next string, more bool) {
	r := kv.Range{Key: prefix, IsPrefix: true, Start: start}
	next, more = m.Items().Scan(r, false, kv.Paging{MaxKeys: limit, MaxBytes: maxBytes}, func(key string, it kv.Item) {
		got = append(got, key+"="+string(it.Value))
	})
	return got, next, more
}

func TestScan(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	apply(m, put("b", "2"), put("a", "1"), put("gone", "x"), put("a/", "3"), put("a/\xff", "4"), put("a/\xff\xff", "5"),
		put("a0", "6"), put("\xff", "7"), put("\xff\xff", "8"), put("\x00", "9"), del("gone"))

	const noLimit = 1 << 20
	for _, c := range []struct {
		name, prefix, start string
		limit, maxBytes     int
		want, next          string // want is space-separated; next is empty on the last page
	}{
		{"all keys in byte order", "", "", 100, noLimit, "\x00=9 a=1 a/=3 a/\xff=4 a/\xff\xff=5 a0=6 b=2 \xff=7 \xff\xff=8", ""},
		{"stops at end of prefix", "a/", "", 100, noLimit, "a/=3 a/\xff=4 a/\xff\xff=5", ""},
		{"0xff prefix", "\xff", "", 100, noLimit, "\xff=7 \xff\xff=8", ""},
		{"prefix matches nothing", "a/x", "", 100, noLimit, "", ""},
		{"prefix after last key", "\xff\xff\xff", "", 100, noLimit, "", ""},
		{"start key exists", "a/", "a/\xff", 100, noLimit, "a/\xff=4 a/\xff\xff=5", ""},
		{"start key is missing", "", "a/\x01", 3, noLimit, "a/\xff=4 a/\xff\xff=5 a0=6", "b"},
		{"start before prefix", "a/", "a", 100, noLimit, "a/=3 a/\xff=4 a/\xff\xff=5", ""},
		{"start after prefix", "a/", "b", 100, noLimit, "", ""},
		{"stops at key limit", "a", "", 2, noLimit, "a=1 a/=3", "a/\xff"},
		{"exactly at key limit", "a/", "", 3, noLimit, "a/=3 a/\xff=4 a/\xff\xff=5", ""},
		{"exactly at byte limit", "a", "", 100, 2 + 3, "a=1 a/=3", "a/\xff"},
		{"one byte over limit", "a", "", 100, 2 + 2, "a=1", "a/"},
		{"oversized first key is returned", "a", "", 100, 1, "a=1", "a/"},
		{"zero limit returns one key", "a", "", 0, noLimit, "a=1", "a/"},
	} {
		t.Run(c.name, func(t *testing.T) {
			items, next, more := scan(m, c.prefix, c.start, c.limit, c.maxBytes)
			if got := strings.Join(items, " "); got != c.want {
				t.Errorf("scanned items = %q, want %q", got, c.want)
			}
			if next != c.next {
				t.Errorf("first key of the next page = %q, want %q", next, c.next)
			}
			if want := c.next != ""; more != want {
				t.Errorf("scan has more pages = %t, want %t", more, want)
			}
		})
	}

	if got, _, more := scan(new(kv.Machine), "", "", 100, noLimit); len(got) != 0 || more {
		t.Errorf("scanning an empty state returned %q with more = %v, want no keys and false", got, more)
	}
}

// Resuming each scan where the previous one stopped returns every key exactly once, whatever the
// limits.
func TestPaginatedScanReturnsEveryKeyOnce(t *testing.T) {
	t.Parallel()
	rnd := rand.New(rand.NewPCG(1, 2))
	for round := range 200 {
		m := new(kv.Machine)
		var want []string
		for range rnd.IntN(300) {
			key := fmt.Sprintf("%x", rnd.IntN(2000))
			apply(m, put(key, "v"))
			want = append(want, key)
		}

		slices.Sort(want)
		want = slices.Compact(want)
		prefix := []string{"", "1", "f", "12"}[rnd.IntN(4)]
		want = slices.DeleteFunc(want, func(k string) bool { return !strings.HasPrefix(k, prefix) })

		var got []string
		for start, more := "", true; more; {
			var page []string
			page, start, more = scan(m, prefix, start, rnd.IntN(20), 1+rnd.IntN(50))
			for _, item := range page {
				got = append(got, strings.TrimSuffix(item, "=v"))
			}
		}

		if !slices.Equal(got, want) {
			t.Fatalf("round %d: keys under %q (-want +got):\n%s", round, prefix, cmp.Diff(want, got))
		}
	}
}

// Compare Backward with a sorted slice, using a three-level tree whose pages have common prefixes.
func TestBackwardScanReturnsKeysInDescendingOrder(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	randomKey := func(maxLen int) (key string) {
		for range random.IntN(maxLen + 1) {
			key += []string{"\x00", "a", "long/part/", "z", "\xff"}[random.IntN(5)]
		}
		return key
	}

	m := new(kv.Machine)
	for range m.Items().Backward("", "") {
		t.Error("a backward scan of an empty store returned a key")
	}

	var all []string
	for range 12_000 {
		key := randomKey(9) + "\x00"
		apply(m, put(key, ""))
		all = append(all, key)
	}
	slices.Sort(all)
	all = slices.Compact(all)
	slices.Reverse(all)

	for i := range 400 {
		prefix := randomKey(3)
		before := []string{"", randomKey(5), prefix + randomKey(5), all[random.IntN(len(all))]}[i%4]
		want := slices.DeleteFunc(slices.Clone(all), func(key string) bool {
			return !strings.HasPrefix(key, prefix) || (before != "" && key >= before)
		})

		var got []string
		for key := range m.Items().Backward(prefix, before) {
			got = append(got, key)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("Backward(%q, %q) (-want +got):\n%s", prefix, before, cmp.Diff(want, got))
		}
	}
}
