// Package sortedmap is the model for property tests of lists. It writes random keys to a cluster, and
// says what random ranges of them must contain. The seed is fixed, so failures repeat.
package sortedmap

import (
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/client"
)

// alphabet has bytes that are special in URLs, JSON, UTF-8 or the order of keys. It lacks NUL, which
// cannot be passed on a command line.
const alphabet = "\x01 \"%&+/a\xc3\xa9\xff"

// A Model is a copy of a cluster's keys under one prefix.
type Model struct {
	t      testing.TB
	db     *client.Client
	prefix string
	rand   *rand.Rand
	values map[string]string
}

// New writes enough keys under prefix to fill three pages, and returns their model.
func New(t testing.TB, db *client.Client, prefix string) *Model {
	t.Helper()
	m := &Model{t: t, db: db, prefix: prefix, rand: rand.New(rand.NewPCG(1, 2)), values: map[string]string{}}
	for len(m.values) <= 2200 {
		m.write(1000)
	}
	return m
}

// Ranges yields n ranges, each with the keys and values that a scan of it must return. It changes some
// keys before each one.
func (m *Model) Ranges(n int) iter.Seq2[client.Range, []client.Item] {
	return func(yield func(client.Range, []client.Item) bool) {
		for i := range n {
			m.write(20)
			r := client.Range{Prefix: m.prefix, Reverse: i&1 != 0, KeysOnly: i&2 != 0}
			if i >= 4 { // the first four span all pages
				m.narrow(&r)
			}
			if !yield(r, m.scan(r)) {
				return
			}
		}
	}
}

// write puts or deletes up to n random keys.
func (m *Model) write(n int) {
	ops := map[string]client.Op{}
	for range n {
		key := m.prefix + m.text(1, 5)
		if m.rand.IntN(5) == 0 {
			delete(m.values, key)
			ops[key] = client.Delete(key)
			continue
		}
		m.values[key] = m.text(0, 3)
		ops[key] = client.Put(key, m.values[key], 0)
	}

	if _, err := m.db.Do(m.t.Context(), slices.Collect(maps.Values(ops))...); err != nil {
		m.t.Fatal(err)
	}
}

// narrow gives r a random prefix and bounds. They are short, so they often equal a key or each other.
func (m *Model) narrow(r *client.Range) {
	r.Prefix += m.text(0, 1)
	a, b := r.Prefix+m.text(0, 2), r.Prefix+m.text(0, 2)
	if m.rand.IntN(3) > 0 {
		r.Start = min(a, b)
	}
	if m.rand.IntN(3) > 0 {
		r.End = max(a, b)
	}
}

func (m *Model) text(minLen, maxLen int) string {
	text := make([]byte, minLen+m.rand.IntN(maxLen-minLen+1))
	for i := range text {
		text[i] = alphabet[m.rand.IntN(len(alphabet))]
	}
	return string(text)
}

func (m *Model) scan(r client.Range) (items []client.Item) {
	for _, key := range slices.Sorted(maps.Keys(m.values)) {
		pastEnd := r.End != "" && key >= r.End
		if !strings.HasPrefix(key, r.Prefix) || key < r.Start || pastEnd {
			continue
		}

		it := client.Item{Key: key}
		if !r.KeysOnly {
			it.Value = m.values[key]
		}
		items = append(items, it)
	}

	if r.Reverse {
		slices.Reverse(items)
	}
	return items
}
