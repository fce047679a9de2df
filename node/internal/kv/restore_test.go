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
func TestSnapshotWithInvalidSessionDataIsRejected(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	// An encoded result consists of a session ID, sequence number, six small numbers, checksum and
	// time.
	const first, resultLen = 5, 16 + 8 + 6 + 5 + 1
	for _, id := range []byte{1, 2} {
		s := kv.DedupID{Session: kv.SessionID{id}}
		apply(m, kv.Command{Op: kv.OpOpenSession, ID: s}, kv.Command{Op: kv.OpRenewSession, ID: s})
		apply(m, inSession(put("k", "v"), id, first+1), inSession(put("k", "v"), id, first+2))
	}

	data := snapshot(t, m)
	end := len(data) - 4 // exclude the member name count, quota and excess
	head, tail := data[:end-4*resultLen], data[end-4*resultLen:end]

	for _, c := range []struct {
		name  string
		forge func(a [][]byte)
		seq   uint64 // sequence number to give the last result
		ok    bool
	}{
		{name: "unmodified", seq: first + 2, ok: true},
		{name: "last slot", seq: ^uint64(0), ok: true},
		{name: "duplicate slot", seq: first + 1 + kv.Slots},
		{name: "zero sequence number"},
		{name: "duplicate sequence number", seq: first + 1},
		{name: "out of order", seq: first + 2, forge: func(a [][]byte) { a[2], a[3] = a[3], a[2] }},
		{name: "sessions out of order", seq: first + 2, forge: func(a [][]byte) {
			a[0], a[1], a[2], a[3] = a[2], a[3], a[0], a[1]
		}},
		{name: "interleaved sessions", seq: first + 2, forge: func(a [][]byte) { a[1], a[2] = a[2], a[1] }},
		{name: "unknown session", seq: first + 2, forge: func(a [][]byte) { a[3][1] = 1 }},
	} {
		t.Run(c.name, func(t *testing.T) {
			results := slices.Collect(slices.Chunk(bytes.Clone(tail), resultLen))
			binary.BigEndian.PutUint64(results[3][16:], c.seq)
			if c.forge != nil {
				c.forge(results)
			}
			forged := slices.Concat(head, bytes.Join(results, nil), data[end:])

			restored, err := kv.ReadSnapshot(bytes.NewReader(forged))
			if !c.ok {
				if !errors.Is(err, kv.ErrFormat) {
					t.Errorf("ReadSnapshot error = %v, want ErrFormat", err)
				}
				return
			}
			if err != nil {
				t.Fatalf("ReadSnapshot: %v", err)
			}
			if got := snapshot(t, restored); !bytes.Equal(got, forged) {
				t.Errorf("snapshot after a round trip = %x, want %x", got, forged)
			}
		})
	}
}
