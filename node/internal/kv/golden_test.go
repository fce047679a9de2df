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
//   - idempotency keys, including a shared one and a shared series if the format has them
func sampleState(t *testing.T, format uint64) *kv.Machine {
	t.Helper()
	f := &fixture{t: t, m: new(kv.Machine), term: 3}
	f.setLimits(func(l *kv.Limits) { l.MaxSessions = 9 })
	write := func(id byte, from, to, step uint64) {
		for n := from; n <= to && n >= from; n += step {
			f.wantResult(inSession(put("a", "value"), id, n), kv.StatusOK, false)
		}
	}

	f.open(7)
	write(7, 1, 20, 1)
	f.advance(sessionTimeout / 2)

	for _, id := range []byte{5, 1, 4, 2, 6, 3} {
		f.open(id)
	}
	write(2, 1, 1, 1)
	write(3, 1, 900, 7)
	write(3, 902, 949, 1)

	f.m.View() // force later writes to copy shared data
	f.apply(kv.Command{Op: kv.OpFormat, Format: format})
	f.apply(kv.Command{Op: kv.OpMemberName, Key: []byte("n4"), Allowed: true})
	f.apply(kv.Command{Op: kv.OpMemberName, Key: []byte("n2")})

	write(3, 950, 1000, 2)
	write(3, 1001, 1100, 3)
	write(4, kv.Slots, kv.Slots, 1)
	write(4, kv.Slots+1, 2*kv.Slots, kv.Slots-1)
	last := ^uint64(0)
	write(5, last-38, last-30, 2)
	write(5, last-3, last, 1)
	write(6, 1, 100, 1)
	f.session(kv.OpCloseSession, 6)

	f.apply(inSession(put("a", "x", kv.Condition{Kind: kv.CondAbsent}), 2, 2))
	f.apply(inSession(del("none"), 2, 3))
	for i, key := range []string{"k1", "k2", "k3", "k4", "no room", "k2"} {
		f.apply(withIdempotencyKey(inSession(put(key, "v"+key[:i%3]), 2, uint64(i+4)), key))
	}
	f.apply(inSession(optimistic("kept", kv.Change{Key: []byte("t"), Value: []byte("v"), TTL: 1e9}), 2, 20))
	f.setLimits(func(l *kv.Limits) { l.MaxKeys++ })
	f.wantResult(inSeries(put("s", "1"), "a", 300), kv.StatusOK, false)

	if format >= kv.Format8 {
		f.setLimits(func(l *kv.Limits) { l.MaxKeys += 2 })
		f.wantResult(shared(payment("ada", "k")), kv.StatusOK, false)
	}

	if format >= kv.Format9 {
		f.setLimits(func(l *kv.Limits) { l.MaxKeys += 3 })
		f.wantResult(shared(inSeries(payment("ada", ""), "s", 1)), kv.StatusOK, false)
		f.wantResult(shared(inSeries(payment("renewed", ""), "s", 2)), kv.StatusOK, false)
	}

	if format >= kv.Format10 {
		f.apply(kv.Command{Op: kv.OpTokens, Required: true})
	}

	f.term, f.elapsed = 4, 0
	f.advance(sessionTimeout / 2)
	f.apply(del("k1"))
	f.apply(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1, Memory: 1 << 30}})
	f.wantResult(inSession(put("new", "v"), 1, 1), kv.StatusOverQuota, false)
	return f.m
}

// Every released snapshot format must stay readable and be written byte for byte as it always was,
// because nodes running different versions compare states and exchange snapshots during an upgrade.
// To change the encoding, add a new format and a file for it in testdata.
func TestSnapshotFormatsAreStable(t *testing.T) {
	t.Parallel()
	for format := uint64(7); format <= kv.FormatNewest; format++ {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) { checkGoldenSnapshot(t, format) })
	}
}

func checkGoldenSnapshot(t *testing.T, format uint64) {
	t.Helper()
	want, err := os.ReadFile(fmt.Sprintf("testdata/format%d.snapshot", format))
	if err != nil {
		t.Fatal(err)
	}

	m := sampleState(t, format)
	if got := snapshot(t, m); !bytes.Equal(got, want) {
		t.Errorf("the snapshot (%d bytes) differs from the golden file (%d bytes)", len(got), len(want))
	}

	restored, err := kv.ReadSnapshot(bytes.NewReader(want))
	if err != nil {
		t.Fatal(err)
	}
	if got := snapshot(t, restored); !bytes.Equal(got, want) {
		t.Errorf("the restored snapshot (%d bytes) differs from the golden file (%d bytes)", len(got), len(want))
	}
	if diff := cmp.Diff(m.Usage(), restored.Usage()); diff != "" {
		t.Errorf("deduplication table usage after restoring (-want +got):\n%s", diff)
	}
}
