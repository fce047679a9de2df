package kv_test

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

// Old and new nodes apply the same log during an upgrade, so they must agree on every result and on
// every byte of the state. The fixture is what transcript returned in version 0.1.0. Never
// regenerate it, and don't change the generator below; add another one instead.
func TestLogHasSameEffectAsInFirstRelease(t *testing.T) {
	t.Parallel()
	want, err := os.ReadFile("testdata/format7.transcript")
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), transcript(t)); diff != "" {
		t.Errorf("transcript (-0.1.0 +now):\n%s", diff)
	}
}

// transcript applies seeded logs and returns a line for every 250 entries. It has the number of
// results with each status, a hash of everything that clients could see, and the snapshot's hash.
func transcript(t *testing.T) string {
	var out strings.Builder
	for seed := range uint64(8) {
		g := frozenGenerator{rand.New(rand.NewPCG(seed, 7))}
		m := new(kv.Machine)
		seen := sha256.New()
		var statuses [kv.StatusLate + 1]int
		var position kv.Position

		for i := range uint64(1500) {
			e := kv.Entry{Term: 1, Elapsed: i * 1e9, WallTime: 1e15, Commands: g.commands(m, i)}
			for _, r := range m.Apply(i+1, 1, &e, nil) {
				statuses[r.Status]++
				fmt.Fprintf(seen, "%d %d %d %d %t %t %d\n", r.Status, r.Rev, r.Writes, r.Index, r.Found, r.Replayed, []byte(r.Response))
			}
			fmt.Fprintln(seen, m.DataBytes(), m.Summarize(kv.Range{Key: g.key(0), IsPrefix: true}))

			if i%10 == 0 {
				var err error
				position, err = m.Items().Changes("a", position, func(key string, it kv.Item) {
					fmt.Fprintf(seen, "%q %q %d %d %d\n", key, it.Value, it.Rev, it.Writes, it.Deadline)
				})
				fmt.Fprintln(seen, err)
			}
			if i%250 == 249 {
				fmt.Fprintf(&out, "seed %d entry %4d statuses %v seen %.8x snapshot %.8x\n",
					seed, i+1, statuses, seen.Sum(nil), m.View().Hash())
			}
			if i == 1000 {
				m = roundTrip(t, m)
				position = kv.Position{}
			}
		}
	}
	return out.String()
}

// A frozenGenerator favours transactions that write the same keys and nested prefixes repeatedly,
// and that come close to the limits on keys, data and stored responses.
type frozenGenerator struct{ *rand.Rand }

func (g frozenGenerator) commands(m *kv.Machine, entry uint64) []kv.Command {
	session := kv.DedupID{Session: kv.SessionID{1}}
	switch {
	case entry%300 == 0:
		limits := kv.Limits{MaxSessions: 1, SessionTimeout: 1e12, MaxKeys: 60, MaxKeyBytes: 3000 + g.Uint64N(20_000), KeyWindow: 40e9}
		return []kv.Command{{Op: kv.OpTermStart, Limits: limits}, {Op: kv.OpOpenSession, ID: session}}
	case entry%500 == 400:
		fill := new(kv.Txn)
		for i := range kv.MaxTxnKeys - g.IntN(4) {
			fill.Changes = append(fill.Changes, kv.Change{Key: fmt.Append(nil, "bb", i), TTL: g.Uint64N(2) * 60e9})
		}
		return []kv.Command{{Op: kv.OpQuota}, {Op: kv.OpTxn, Txn: fill}}
	case g.IntN(15) == 0:
		limit := m.DataBytes()*g.Uint64N(3)/2 + g.Uint64N(3000)
		return []kv.Command{{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: limit}}}
	}

	commands := make([]kv.Command, 1+g.IntN(4))
	for i := range commands {
		c := g.write()
		switch g.IntN(4) {
		case 0:
			c.ID = session
			c.ID.Sequence = entry*4 + g.Uint64N(4)
		case 1:
			c.ID.Key = fmt.Append(nil, g.IntN(300))
		}
		commands[i] = c
	}
	return commands
}

func (g frozenGenerator) write() kv.Command {
	switch g.IntN(8) {
	case 0:
		return kv.Command{Op: kv.OpDelete, Key: []byte(g.key(1))}
	case 1, 2:
		return kv.Command{Op: kv.OpPut, Key: []byte(g.key(1)), Value: g.value(), TTL: g.ttl()}
	}

	t := &kv.Txn{Optimistic: g.IntN(3) == 0, Checksum: 1, Response: make([]byte, g.IntN(2000))}
	if g.IntN(5) == 0 {
		t.Checks = []kv.Check{{Range: kv.Range{Key: g.key(1), IsPrefix: g.IntN(2) == 0}, Summary: kv.Summary{Count: g.Uint64N(2)}}}
	}
	for range g.IntN(12) {
		c := kv.Change{Kind: kv.ChangeKind(g.IntN(7) % 5), Key: []byte(g.key(1)), TTL: g.ttl()}
		switch c.Kind {
		case kv.ChangeAdd:
			c.Delta = g.Int64N(9) - 4
		case kv.ChangeDeletePrefix:
			c.Key = []byte(g.key(min(1, g.IntN(20))))
		default:
			c.Kind = kv.ChangeKind(uint8(c.Kind) * uint8(g.IntN(2))) // more puts
			c.Value = g.value()
		}
		t.Changes = append(t.Changes, c)
	}
	return kv.Command{Op: kv.OpTxn, Txn: t}
}

func (g frozenGenerator) key(minLen int) (key string) {
	for range minLen + g.IntN(3) {
		key += []string{"a", "b", "\xff"}[g.IntN(3)]
	}
	return key
}

func (g frozenGenerator) value() []byte {
	sign := []string{"", "", "-", "+"}[g.IntN(4)]
	zeros := strings.Repeat("0", g.IntN(2)*g.IntN(40))
	rest := []string{
		"", "7", "12", "9223372036854775807", "9223372036854775808", "10000000000000000000", "-3", "1_0", "text",
		"1" + strings.Repeat("0", 30), strings.Repeat("x", g.IntN(40_000)),
	}
	return []byte(sign + zeros + rest[g.IntN(len(rest))])
}

func (g frozenGenerator) ttl() uint64 { return []uint64{0, 0, 3e9, 300e9, 301e9}[g.IntN(5)] }
