package kv_test

import (
	"bytes"
	"fmt"
	"os"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

// sampleState returns a state that exercises every part of the snapshot format:
//
//   - sessions with zero, few and many results
//   - gaps between slots, the first and last slots, and the maximum sequence number
//   - a closed session and an expired one
//   - results with every status that can be stored
//   - idempotency keys
func sampleState(t *testing.T, format uint64) *kv.Machine {
	t.Helper()
	s := &story{t: t, m: new(kv.Machine), term: 3}
	s.mark(func(l *kv.Limits) { l.MaxSessions = 9 })
	write := func(id byte, from, to, step uint64) {
		for n := from; n <= to && n >= from; n += step {
			s.want(in(put("a", "value"), id, n), kv.StatusOK, false)
		}
	}

	s.open(7)
	write(7, 1, 20, 1)
	s.pass(timeout / 2)

	for _, id := range []byte{5, 1, 4, 2, 6, 3} {
		s.open(id)
	}
	write(2, 1, 1, 1)
	write(3, 1, 900, 7)
	write(3, 902, 949, 1)

	s.m.View() // force later writes to copy shared data
	s.do(kv.Command{Op: kv.OpFormat, Format: format})
	s.do(kv.Command{Op: kv.OpMemberName, Key: []byte("n4"), Allowed: true})
	s.do(kv.Command{Op: kv.OpMemberName, Key: []byte("n2")})

	write(3, 950, 1000, 2)
	write(3, 1001, 1100, 3)
	write(4, kv.Slots, kv.Slots, 1)
	write(4, kv.Slots+1, 2*kv.Slots, kv.Slots-1)
	last := ^uint64(0)
	write(5, last-38, last-30, 2)
	write(5, last-3, last, 1)
	write(6, 1, 100, 1)
	s.session(kv.OpCloseSession, 6)

	s.do(in(put("a", "x", kv.Condition{Kind: kv.CondAbsent}), 2, 2))
	s.do(in(del("none"), 2, 3))
	for i, key := range []string{"k1", "k2", "k3", "k4", "no room", "k2"} {
		s.do(under(in(put(key, "v"+key[:i%3]), 2, uint64(i+4)), key))
	}
	s.do(in(optimistic("kept", kv.Change{Key: []byte("t"), Value: []byte("v"), TTL: 1e9}), 2, 20))
	s.mark(func(l *kv.Limits) { l.MaxKeys++ })
	s.want(inSeries(put("s", "1"), "a", 300), kv.StatusOK, false)

	s.term, s.elapsed = 4, 0
	s.pass(timeout / 2)
	s.do(del("k1"))
	s.do(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1, Memory: 1 << 30}})
	s.want(in(put("new", "v"), 1, 1), kv.StatusOverQuota, false)
	return s.m
}

// Every released snapshot format must stay readable and be written byte for byte as it always was,
// because nodes running different versions compare states and exchange snapshots during an upgrade.
// To change the encoding, add a new format and a file for it in testdata.
func TestSnapshotOfEarlierVersions(t *testing.T) {
	t.Parallel()
	for format := uint64(7); format <= kv.FormatNewest; format++ {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) { sameSnapshot(t, format) })
	}
}

func sameSnapshot(t *testing.T, format uint64) {
	t.Helper()
	want, err := os.ReadFile(fmt.Sprintf("testdata/format%d.snapshot", format))
	if err != nil {
		t.Fatal(err)
	}

	m := sampleState(t, format)
	if got := snapshot(t, m); !bytes.Equal(got, want) {
		t.Errorf("the snapshot (%d bytes) differs from the golden file (%d bytes)", len(got), len(want))
	}

	back, err := kv.ReadSnapshot(bytes.NewReader(want))
	if err != nil {
		t.Fatal(err)
	}
	if got := snapshot(t, back); !bytes.Equal(got, want) {
		t.Errorf("the restored snapshot (%d bytes) differs from the golden file (%d bytes)", len(got), len(want))
	}
	if diff := cmp.Diff(m.Usage(), back.Usage()); diff != "" {
		t.Errorf("usage after restoring (-want +got):\n%s", diff)
	}
}
