package kv_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// A snapshot is rejected if its stored results are out of order or share a slot.
func TestRestoreRefusesForgedAnswers(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	// An encoded result consists of a session ID, sequence number, six small numbers, checksum and
	// time.
	const first, each = 5, 16 + 8 + 6 + 5 + 1
	for _, id := range []byte{1, 2} {
		s := kv.DedupID{Session: kv.SessionID{id}}
		apply(m, kv.Command{Op: kv.OpOpenSession, ID: s}, kv.Command{Op: kv.OpRenewSession, ID: s})
		apply(m, in(put("k", "v"), id, first+1), in(put("k", "v"), id, first+2))
	}

	data := snapshot(t, m)
	end := len(data) - 4 // exclude the member name count, quota and excess
	head, tail := data[:end-4*each], data[end-4*each:end]

	for _, c := range []struct {
		what   string
		forge  func(a [][]byte)
		number uint64 // sequence number to give the last result
		ok     bool
	}{
		{what: "unmodified", number: first + 2, ok: true},
		{what: "last slot", number: ^uint64(0), ok: true},
		{what: "duplicate slot", number: first + 1 + kv.Slots},
		{what: "zero sequence number"},
		{what: "duplicate sequence number", number: first + 1},
		{what: "out of order", number: first + 2, forge: func(a [][]byte) { a[2], a[3] = a[3], a[2] }},
		{what: "sessions out of order", number: first + 2, forge: func(a [][]byte) {
			a[0], a[1], a[2], a[3] = a[2], a[3], a[0], a[1]
		}},
		{what: "interleaved sessions", number: first + 2, forge: func(a [][]byte) { a[1], a[2] = a[2], a[1] }},
		{what: "unknown session", number: first + 2, forge: func(a [][]byte) { a[3][1] = 1 }},
	} {
		t.Run(c.what, func(t *testing.T) {
			answers := slices.Collect(slices.Chunk(bytes.Clone(tail), each))
			binary.BigEndian.PutUint64(answers[3][16:], c.number)
			if c.forge != nil {
				c.forge(answers)
			}
			forged := slices.Concat(head, bytes.Join(answers, nil), data[end:])

			back, err := kv.ReadSnapshot(bytes.NewReader(forged))
			if !c.ok {
				if !errors.Is(err, kv.ErrFormat) {
					t.Errorf("ReadSnapshot error = %v, want ErrFormat", err)
				}
				return
			}
			if err != nil {
				t.Fatalf("ReadSnapshot: %v", err)
			}
			if got := snapshot(t, back); !bytes.Equal(got, forged) {
				t.Errorf("snapshot after a round trip = %x, want %x", got, forged)
			}
		})
	}
}
