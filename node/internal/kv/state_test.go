package kv_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// A logEntry is an encoded entry as delivered by raft.
type logged struct {
	term uint64
	data []byte
}

// A generator produces random commands. It draws from a small set of keys, sessions and idempotency
// keys, so that failed conditions and retries are common.
type writer struct {
	rnd  *rand.Rand
	next [6]uint64 // sequence counter for each session
	sent []kv.Command
}

func (w *writer) command() kv.Command {
	session := w.rnd.IntN(len(w.next))
	id := kv.DedupID{Session: kv.SessionID{byte(session)}}

	switch w.rnd.IntN(40) {
	case 0:
		return kv.Command{Op: kv.OpTermStart, Limits: kv.Limits{
			MaxSessions: 1 + w.rnd.Uint64N(6), SessionTimeout: 1 + w.rnd.Uint64N(60),
			MaxKeys: 1 + w.rnd.Uint64N(30), MaxKeyBytes: w.rnd.Uint64N(9000), KeyWindow: 1 + w.rnd.Uint64N(40),
		}}
	case 1, 2, 3:
		return kv.Command{Op: kv.OpOpenSession, ID: id}
	case 4:
		return kv.Command{Op: kv.OpCloseSession, ID: id}
	case 5:
		if w.rnd.IntN(2) == 0 {
			return kv.Command{Op: kv.OpRenewSession, ID: id, Delivered: []uint64{1 + w.rnd.Uint64N(3)}}
		}
		return kv.Command{Op: kv.OpRenewSession, ID: id}
	case 6, 7, 8, 9, 10, 11, 12, 13:
		if len(w.sent) > 0 {
			if w.rnd.IntN(4) == 0 {
				c := w.sent[max(0, len(w.sent)-1-w.rnd.IntN(8))] // reuse a deduplication ID for a different write
				c.Op, c.Value = kv.OpPut, []byte("another")
				return c
			}
			return w.sent[w.rnd.IntN(len(w.sent))] // retry an earlier write, possibly a very old one
		}
	case 14:
		if w.rnd.IntN(3) == 0 {
			return kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: w.rnd.Uint64N(2000), Memory: w.rnd.Uint64N(1 << 20)}}
		}
		if w.rnd.IntN(4) == 0 {
			return kv.Command{Op: kv.OpFormat, Format: w.rnd.Uint64N(kv.FormatNewest + 1)}
		}
		return kv.Command{Op: kv.OpMemberName, Key: fmt.Append(nil, "n", w.rnd.IntN(5)), Allowed: w.rnd.IntN(2) > 0}
	}

	c := w.write()
	if w.rnd.IntN(2) == 0 {
		w.next[session] += 1 + w.rnd.Uint64N(3)
		id.Sequence = w.next[session]
		id.Sequence = id.Sequence%3 + id.Sequence/3*kv.Slots + 1 // stick to a few slots so that they get reused
		c.ID = id
	}
	if w.rnd.IntN(2) == 0 {
		c.ID.Key = fmt.Append(nil, w.rnd.IntN(40))
		if w.rnd.IntN(2) == 0 {
			c.ID.Key = fmt.Appendf(nil, "%s%d:%d", kv.SeriesPrefix, w.rnd.IntN(4), len(w.sent)+w.rnd.IntN(5))
		}
		c.ID.Scope[0] = byte(w.rnd.IntN(2))
		c.ID.Fingerprint[0] = byte(w.rnd.IntN(10) / 9)
	}

	w.sent = append(w.sent, c)
	return c
}

func (w *writer) write() kv.Command {
	cond := kv.Condition{Kind: kv.CondKind(w.rnd.IntN(5))}
	if cond.Kind == kv.CondMatch || cond.Kind == kv.CondNoMatch {
		cond.Revs = []uint64{w.rnd.Uint64N(900), w.rnd.Uint64N(900)}
	}

	key := fmt.Sprint("k", w.rnd.IntN(20))
	switch w.rnd.IntN(8) {
	case 0, 1:
		return del(key, cond)
	case 2, 3:
		return w.txn(key)
	}

	c := put(key, fmt.Sprint(w.rnd.Uint64()), cond)
	c.TTL = w.rnd.Uint64N(2) * w.rnd.Uint64N(50)
	if w.rnd.IntN(4) == 0 {
		c.Attempt = kv.Attempt{Tag: 1, Term: w.rnd.Uint64N(9)}
	}
	return c
}

func (w *writer) txn(key string) kv.Command {
	t := &kv.Txn{IsOptimistic: w.rnd.IntN(2) == 0, Checksum: 1, Response: make([]byte, w.rnd.IntN(600))}
	if w.rnd.IntN(2) == 0 {
		t.Checks = []kv.Check{{
			Range:   kv.Range{Key: key, IsPrefix: w.rnd.IntN(2) == 0},
			Summary: kv.Summary{Count: w.rnd.Uint64N(2)},
		}}
	}

	for range w.rnd.IntN(4) {
		t.Changes = append(t.Changes, kv.Change{
			Kind: kv.ChangeKind(w.rnd.IntN(5)), Key: fmt.Append(nil, "k", w.rnd.IntN(20)),
			Value: []byte("7"), Delta: w.rnd.Int64N(9) - 4, TTL: w.rnd.Uint64N(30),
		})
	}
	return kv.Command{Op: kv.OpTxn, Txn: t}
}

// randomLog generates a log that includes leader changes, late entries from former leaders and an
// advancing clock.
func history(seed uint64, entries int) []logged {
	w := writer{rnd: rand.New(rand.NewPCG(seed, 1))}
	var out []logged
	term, elapsed := uint64(1), uint64(0)
	for range entries {
		elapsed += w.rnd.Uint64N(4)
		if w.rnd.IntN(25) == 0 {
			term, elapsed = term+1+w.rnd.Uint64N(2), 0
		}

		e := kv.Entry{Term: term, Elapsed: elapsed, Commands: make([]kv.Command, 1+w.rnd.IntN(5))}
		if w.rnd.IntN(10) == 0 {
			e.Term, e.Elapsed = term-1, w.rnd.Uint64N(1000)
		}
		for i := range e.Commands {
			e.Commands[i] = w.command()
		}
		out = append(out, logged{term, encode(&e)})
	}
	return out
}

// applyLog decodes and applies entries, and returns their results.
func follow(t *testing.T, m *kv.Machine, entries []logged) (out []kv.Result) {
	t.Helper()
	for _, l := range entries {
		var e kv.Entry
		if err := kv.DecodeEntry(l.data, &e); err != nil {
			t.Fatalf("DecodeEntry: %v", err)
		}
		out = m.Apply(m.Index()+1, l.term, &e, out)
	}
	return out
}

// roundTrip returns a copy of m made by writing a snapshot and reading it back.
func restored(t *testing.T, m *kv.Machine) *kv.Machine {
	t.Helper()
	back, err := kv.ReadSnapshot(bytes.NewReader(snapshot(t, m)))
	if err != nil {
		t.Fatalf("ReadSnapshot: %v", err)
	}
	return back
}

// A log always produces the same state and results, even if the machine is restored from a snapshot
// partway through.
func TestSameLogSameState(t *testing.T) {
	t.Parallel()
	const length = 300
	const repeats = kv.StatusLate + 1
	var seen [repeats + 1]int // indexed by status, with an extra element for replays
	for seed := range uint64(40) {
		entries := history(seed, length)
		straight := new(kv.Machine)
		results := follow(t, straight, entries)
		for _, r := range results {
			seen[r.Status]++
			if r.Replayed {
				seen[repeats]++
			}
		}

		for _, cut := range []int{0, 1, 77, 150, length} {
			first := new(kv.Machine)
			got := follow(t, first, entries[:cut])
			second := restored(t, first)
			got = append(got, follow(t, second, entries[cut:])...)
			if second.View().Hash() != straight.View().Hash() {
				t.Errorf("seed %d: restoring a snapshot after %d entries changed the final state", seed, cut)
			}
			if !slices.Equal(got, results) {
				t.Errorf("seed %d: restoring a snapshot after %d entries changed the results", seed, cut)
			}
		}
	}

	for status, n := range seen {
		if n < 20 && kv.Status(status) != kv.StatusTooManyKeys {
			t.Errorf("random logs produced status %d only %d times, want at least 20 (all counts: %v)", status, n, seen)
		}
	}
}

// Run three machines in lockstep. One is left alone, one has a view taken before every entry, and
// one is restored from a snapshot before every entry.
func TestMachinesStayEqual(t *testing.T) {
	t.Parallel()
	for seed := range uint64(10) {
		plain, viewed, fresh := new(kv.Machine), new(kv.Machine), new(kv.Machine)
		for i, l := range history(seed+100, 200) {
			one := []logged{l}
			old := viewed.View()
			before := old.Hash()
			want := follow(t, plain, one)
			fresh = restored(t, fresh)

			for name, m := range map[string]*kv.Machine{"viewed": viewed, "restored": fresh} {
				if got := follow(t, m, one); !slices.Equal(got, want) {
					t.Fatalf("seed %d, entry %d: %s machine's results = %+v, want %+v", seed, i, name, got, want)
				}
				if got, want := m.View().Hash(), plain.View().Hash(); got != want {
					t.Fatalf("seed %d, entry %d: %s machine's hash = %x, want %x", seed, i, name, got, want)
				}
			}

			if old.Hash() != before {
				t.Fatalf("seed %d, entry %d: applying the entry modified an earlier view", seed, i)
			}
			if plain.Usage() != fresh.Usage() {
				t.Fatalf("seed %d, entry %d: restored machine's usage = %+v, want %+v", seed, i, fresh.Usage(), plain.Usage())
			}
		}
	}
}
