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
type logEntry struct {
	term uint64
	data []byte
}

// A generator produces random commands. It draws from a small set of keys, sessions and idempotency
// keys, so that failed conditions and retries are common.
type generator struct {
	rnd  *rand.Rand
	next [6]uint64 // sequence counter for each session
	sent []kv.Command
}

func (g *generator) command() kv.Command {
	session := g.rnd.IntN(len(g.next))
	id := kv.DedupID{Session: kv.SessionID{byte(session)}}

	switch g.rnd.IntN(40) {
	case 0:
		return kv.Command{Op: kv.OpTermStart, Limits: kv.Limits{
			MaxSessions: 1 + g.rnd.Uint64N(6), SessionTimeout: 1 + g.rnd.Uint64N(60),
			MaxKeys: 1 + g.rnd.Uint64N(30), MaxKeyBytes: g.rnd.Uint64N(9000), KeyWindow: 1 + g.rnd.Uint64N(40),
		}}
	case 1, 2, 3:
		return kv.Command{Op: kv.OpOpenSession, ID: id}
	case 4:
		return kv.Command{Op: kv.OpCloseSession, ID: id}
	case 5:
		if g.rnd.IntN(2) == 0 {
			return kv.Command{Op: kv.OpRenewSession, ID: id, Delivered: []uint64{1 + g.rnd.Uint64N(3)}}
		}
		return kv.Command{Op: kv.OpRenewSession, ID: id}
	case 6, 7, 8, 9, 10, 11, 12, 13:
		if len(g.sent) > 0 {
			if g.rnd.IntN(4) == 0 {
				c := g.sent[max(0, len(g.sent)-1-g.rnd.IntN(8))] // reuse a deduplication ID for a different write
				c.Op, c.Value = kv.OpPut, []byte("another")
				return c
			}
			return g.sent[g.rnd.IntN(len(g.sent))] // retry an earlier write, possibly a very old one
		}
	case 14:
		if g.rnd.IntN(3) == 0 {
			return kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: g.rnd.Uint64N(2000), Memory: g.rnd.Uint64N(1 << 20)}}
		}
		if g.rnd.IntN(4) == 0 {
			return kv.Command{Op: kv.OpFormat, Format: g.rnd.Uint64N(kv.FormatNewest + 1)}
		}
		if g.rnd.IntN(4) == 0 {
			return kv.Command{Op: kv.OpTokens, Required: g.rnd.IntN(2) > 0}
		}
		return kv.Command{Op: kv.OpMemberName, Key: fmt.Append(nil, "n", g.rnd.IntN(5)), Allowed: g.rnd.IntN(2) > 0}
	}

	c := g.write()
	if g.rnd.IntN(2) == 0 {
		g.next[session] += 1 + g.rnd.Uint64N(3)
		id.Sequence = g.next[session]
		id.Sequence = id.Sequence%3 + id.Sequence/3*kv.Slots + 1 // stick to a few slots so that they get reused
		c.ID = id
	}
	if g.rnd.IntN(2) == 0 {
		c.ID.Key = fmt.Append(nil, g.rnd.IntN(40))
		if g.rnd.IntN(2) == 0 {
			c.ID.Key = fmt.Appendf(nil, "%s%d:%d", kv.SeriesPrefix, g.rnd.IntN(4), len(g.sent)+g.rnd.IntN(5))
		}
		c.ID.Scope[0] = byte(g.rnd.IntN(2))
		c.ID.Shared = g.rnd.IntN(3) == 0
		c.ID.Fingerprint[0] = byte(g.rnd.IntN(10) / 9)
	}

	g.sent = append(g.sent, c)
	return c
}

func (g *generator) write() kv.Command {
	cond := kv.Condition{Kind: kv.CondKind(g.rnd.IntN(5))}
	if cond.Kind == kv.CondMatch || cond.Kind == kv.CondNoMatch {
		cond.Revs = []uint64{g.rnd.Uint64N(900), g.rnd.Uint64N(900)}
	}

	key := fmt.Sprint("k", g.rnd.IntN(20))
	switch g.rnd.IntN(8) {
	case 0, 1:
		return del(key, cond)
	case 2, 3:
		return g.txn(key)
	}

	c := put(key, fmt.Sprint(g.rnd.Uint64()), cond)
	c.TTL = g.rnd.Uint64N(2) * g.rnd.Uint64N(50)
	if g.rnd.IntN(4) == 0 {
		c.Attempt = kv.Attempt{Tag: 1, Term: g.rnd.Uint64N(9)}
	}
	return c
}

func (g *generator) txn(key string) kv.Command {
	t := &kv.Txn{Optimistic: g.rnd.IntN(2) == 0, Checksum: 1, Response: make([]byte, g.rnd.IntN(600))}
	if g.rnd.IntN(2) == 0 {
		t.Checks = []kv.Check{{
			Range:   kv.Range{Key: key, IsPrefix: g.rnd.IntN(2) == 0},
			Summary: kv.Summary{Count: g.rnd.Uint64N(2)},
		}}
	}

	for range g.rnd.IntN(4) {
		t.Changes = append(t.Changes, kv.Change{
			Kind: kv.ChangeKind(g.rnd.IntN(5)), Key: fmt.Append(nil, "k", g.rnd.IntN(20)),
			Value: []byte("7"), Delta: g.rnd.Int64N(9) - 4, TTL: g.rnd.Uint64N(30),
		})
	}
	return kv.Command{Op: kv.OpTxn, Txn: t}
}

// randomLog generates a log that includes leader changes, late entries from former leaders and an
// advancing clock.
func randomLog(seed uint64, entries int) []logEntry {
	g := generator{rnd: rand.New(rand.NewPCG(seed, 1))}
	var out []logEntry
	term, elapsed := uint64(1), uint64(0)
	for range entries {
		elapsed += g.rnd.Uint64N(4)
		if g.rnd.IntN(25) == 0 {
			term, elapsed = term+1+g.rnd.Uint64N(2), 0
		}

		e := kv.Entry{Term: term, Elapsed: elapsed, Commands: make([]kv.Command, 1+g.rnd.IntN(5))}
		if g.rnd.IntN(10) == 0 {
			e.Term, e.Elapsed = term-1, g.rnd.Uint64N(1000)
		}
		for i := range e.Commands {
			e.Commands[i] = g.command()
		}
		out = append(out, logEntry{term, encode(&e)})
	}
	return out
}

// applyLog decodes and applies entries, and returns their results.
func applyLog(t *testing.T, m *kv.Machine, entries []logEntry) (out []kv.Result) {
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
func roundTrip(t *testing.T, m *kv.Machine) *kv.Machine {
	t.Helper()
	restored, err := kv.ReadSnapshot(bytes.NewReader(snapshot(t, m)))
	if err != nil {
		t.Fatalf("ReadSnapshot: %v", err)
	}
	return restored
}

// A log always produces the same state and results, even if the machine is restored from a snapshot
// partway through.
func TestSameLogProducesSameState(t *testing.T) {
	t.Parallel()
	const length = 300
	const replays = kv.StatusLate + 1
	var seen [replays + 1]int // indexed by status, with an extra element for replays
	for seed := range uint64(40) {
		entries := randomLog(seed, length)
		reference := new(kv.Machine)
		results := applyLog(t, reference, entries)
		for _, r := range results {
			seen[r.Status]++
			if r.Replayed {
				seen[replays]++
			}
		}

		for _, cut := range []int{0, 1, 77, 150, length} {
			first := new(kv.Machine)
			got := applyLog(t, first, entries[:cut])
			second := roundTrip(t, first)
			got = append(got, applyLog(t, second, entries[cut:])...)
			if second.View().Hash() != reference.View().Hash() {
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
func TestTakingAndRestoringSnapshotsDoesNotChangeState(t *testing.T) {
	t.Parallel()
	for seed := range uint64(10) {
		plain, viewed, fresh := new(kv.Machine), new(kv.Machine), new(kv.Machine)
		for i, l := range randomLog(seed+100, 200) {
			entry := []logEntry{l}
			old := viewed.View()
			before := old.Hash()
			want := applyLog(t, plain, entry)
			fresh = roundTrip(t, fresh)

			for name, m := range map[string]*kv.Machine{"viewed": viewed, "restored": fresh} {
				if got := applyLog(t, m, entry); !slices.Equal(got, want) {
					t.Fatalf("seed %d, entry %d: %s state machine's results = %+v, want %+v", seed, i, name, got, want)
				}
				if got, want := m.View().Hash(), plain.View().Hash(); got != want {
					t.Fatalf("seed %d, entry %d: %s state machine's hash = %x, want %x", seed, i, name, got, want)
				}
			}

			if old.Hash() != before {
				t.Fatalf("seed %d, entry %d: applying the entry modified an earlier in-memory snapshot", seed, i)
			}
			if plain.Usage() != fresh.Usage() {
				t.Fatalf("seed %d, entry %d: restored deduplication table usage = %+v, want %+v", seed, i, fresh.Usage(), plain.Usage())
			}
		}
	}
}
