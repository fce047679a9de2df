package kv_test

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

func put(key, value string, cond ...kv.Condition) kv.Command {
	c := kv.Command{Op: kv.OpPut, Key: []byte(key), Value: []byte(value)}
	if len(cond) > 0 {
		c.Cond = cond[0]
	}
	return c
}

func del(key string, cond ...kv.Condition) kv.Command {
	c := put(key, "", cond...)
	c.Op, c.Value = kv.OpDelete, nil
	return c
}

// apply applies cmds as the next entry in term 1.
func apply(m *kv.Machine, cmds ...kv.Command) []kv.Result {
	return m.Apply(m.Index()+1, 1, &kv.Entry{Term: 1, Commands: cmds}, nil)
}

func encode(e *kv.Entry) []byte {
	b := kv.AppendEntry(nil, e.Term, e.Elapsed, e.WallTime, len(e.Commands))
	for i := range e.Commands {
		b = kv.AppendCommand(b, &e.Commands[i])
	}
	return b
}

func snapshot(t testing.TB, m *kv.Machine) []byte {
	t.Helper()
	var buf bytes.Buffer
	if _, err := m.View().WriteTo(&buf); err != nil {
		t.Fatal(err)
	}
	return buf.Bytes()
}

func TestConditionalWrites(t *testing.T) {
	t.Parallel()
	exists, absent := kv.Condition{Kind: kv.CondExists}, kv.Condition{Kind: kv.CondAbsent}
	match := func(revs ...uint64) kv.Condition { return kv.Condition{Kind: kv.CondMatch, Revs: revs} }
	noMatch := func(revs ...uint64) kv.Condition { return kv.Condition{Kind: kv.CondNoMatch, Revs: revs} }

	m := new(kv.Machine)
	for i, step := range []struct {
		cmd   kv.Command
		want  kv.Result
		value string // value after the command, or "-" if the key is missing
	}{
		{put("a", "1", exists), kv.Result{Status: kv.StatusPrecondition}, "-"},
		{put("a", "1", absent), kv.Result{Rev: 2, Writes: 1}, "1"},
		{put("a", "2", absent), kv.Result{Status: kv.StatusPrecondition, Rev: 2, Writes: 1, Found: true}, "1"},
		{put("a", "2", match(1)), kv.Result{Status: kv.StatusPrecondition, Rev: 2, Writes: 1, Found: true}, "1"},
		{put("a", "2", match(1, 2)), kv.Result{Rev: 5, Writes: 2, Found: true}, "2"},
		{put("a", "3", noMatch(5)), kv.Result{Status: kv.StatusPrecondition, Rev: 5, Writes: 2, Found: true}, "2"},
		{put("a", "3", noMatch(4)), kv.Result{Rev: 7, Writes: 3, Found: true}, "3"},
		{del("a", match(6)), kv.Result{Status: kv.StatusPrecondition, Rev: 7, Writes: 3, Found: true}, "3"},
		{del("a", match(7)), kv.Result{Rev: 9, Writes: 4, Found: true}, "-"},
		{del("a"), kv.Result{Rev: 10, Writes: 1}, "-"},
		{put("a", "4"), kv.Result{Rev: 11, Writes: 1}, "4"},
		{kv.Command{Op: kv.OpTermStart}, kv.Result{}, "4"},
		{put("a", "5"), kv.Result{Rev: 12, Writes: 2, Found: true}, "5"},
	} {
		got := apply(m, step.cmd)[0]
		step.want.Index = uint64(i + 1)
		if got != step.want {
			t.Errorf("step %d: result = %+v, want %+v", i, got, step.want)
		}

		it, ok := m.Get([]byte("a"))
		if value := string(it.Value); (ok && value != step.value) || (!ok && step.value != "-") {
			t.Errorf("step %d: value = %q (found: %v), want %q", i, value, ok, step.value)
		}
	}
}

func TestApplyCopiesKeyAndValue(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	c := put("key", "value")
	apply(m, c)
	c.Key[0], c.Value[0] = 'X', 'X'
	if it, ok := m.Get([]byte("key")); !ok || string(it.Value) != "value" {
		t.Errorf("Get after modifying the caller's buffers = %q, %v; want \"value\", true", it.Value, ok)
	}
}

func TestSnapshotIsUnaffectedByLaterWrites(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	for i := range 1000 {
		apply(m, put(fmt.Sprint(i), "old"))
	}
	v := m.View()
	before := v.Hash()

	for i := range 1000 {
		apply(m, put(fmt.Sprint(i), "new"), del(fmt.Sprint(i+1)))
	}

	if v.Hash() != before {
		t.Error("writes to the state machine changed the hash of an earlier in-memory snapshot")
	}
	if m.View().Hash() == before {
		t.Error("state machine's hash did not change after writes")
	}
}

func TestDecodeEntryRejectsCorruption(t *testing.T) {
	t.Parallel()
	wantRejected := func(desc string, data []byte) {
		t.Helper()
		if err := kv.DecodeEntry(data, new(kv.Entry)); !errors.Is(err, kv.ErrFormat) {
			t.Errorf("decoding %s: error = %v, want ErrFormat", desc, err)
		}
	}

	c := put("key", "value", kv.Condition{Kind: kv.CondMatch, Revs: []uint64{300}})
	c.ID = kv.DedupID{Sequence: 300, Key: []byte("k")}
	for desc, cmds := range map[string][]kv.Command{
		"write":       {c},
		"term start":  {{Op: kv.OpTermStart, Limits: kv.DefaultLimits()}},
		"session":     {{Op: kv.OpRenewSession}},
		"transaction": {optimistic("response", kv.Change{Key: []byte("k"), TTL: 300})},
	} {
		good := encode(&kv.Entry{Term: 300, Elapsed: 1 << 40, Commands: cmds})
		for cut := range good {
			wantRejected(fmt.Sprintf("%s truncated to %d bytes", desc, cut), good[:cut])
		}
		wantRejected(desc+" with a trailing byte", append(bytes.Clone(good), 0))
	}

	wantRejected("an overlong number", []byte{5, 0x81, 0x00, 0, 0, 0})
	wantRejected("an entry in an unknown format", []byte{4, 1, 0, 0})
	wantRejected("an unknown condition", []byte{5, 1, 0, 0, 1, byte(kv.OpDelete), 5, 0, 1, 'k'})
	wantRejected("an unknown kind of deduplication ID", []byte{5, 1, 0, 0, 1, byte(kv.OpDelete), 0, 4, 1, 'k'})
	c.ID.Key = bytes.Repeat([]byte("k"), kv.MaxIdempotencyKeyBytes+1)
	wantRejected("an oversized idempotency key", encode(&kv.Entry{Commands: []kv.Command{c}}))
}

// populatedMachine returns a machine with something in every table.
func populatedMachine() *kv.Machine {
	m := new(kv.Machine)
	m.Advance(6, 2)
	a, b := put("a", "1"), put("b", "2")
	a.ID = kv.DedupID{Session: kv.SessionID{1}, Sequence: 5, Key: []byte("x")}
	b.ID = kv.DedupID{Session: kv.SessionID{2}, Sequence: 1, Key: []byte("y"), Scope: kv.Scope{3}}
	m.Apply(7, 2, &kv.Entry{Term: 2, Elapsed: 9, Commands: []kv.Command{
		{Op: kv.OpTermStart, Limits: kv.DefaultLimits()},
		{Op: kv.OpOpenSession, ID: kv.DedupID{Session: kv.SessionID{1}}},
		{Op: kv.OpOpenSession, ID: kv.DedupID{Session: kv.SessionID{2}}},
		a, b,
	}}, nil)
	return m
}

func TestReadSnapshotRejectsCorruption(t *testing.T) {
	t.Parallel()
	good := snapshot(t, populatedMachine())

	for cut := range good {
		if _, err := kv.ReadSnapshot(bytes.NewReader(good[:cut])); !errors.Is(err, kv.ErrFormat) {
			t.Errorf("ReadSnapshot of the first %d bytes: got %v, want ErrFormat", cut, err)
		}
	}
	if _, err := kv.ReadSnapshot(bytes.NewReader(append(bytes.Clone(good), 0))); !errors.Is(err, kv.ErrFormat) {
		t.Errorf("ReadSnapshot with a trailing byte: got %v, want ErrFormat", err)
	}

	// Changing any byte must either cause an error or produce a different state.
	for i := range good {
		bad := bytes.Clone(good)
		bad[i]++
		m, err := kv.ReadSnapshot(bytes.NewReader(bad))
		if err == nil && bytes.Equal(snapshot(t, m), good) {
			t.Errorf("changing snapshot byte %d of %d had no effect, want an error or a different state", i, len(good))
		}
	}

	restored, err := kv.ReadSnapshot(bytes.NewReader(good))
	if err != nil {
		t.Fatalf("reading the intact snapshot: %v", err)
	}
	if got := restored.Index(); got != 7 {
		t.Errorf("restored index = %d, want 7", got)
	}
	if got := restored.Term(); got != 2 {
		t.Errorf("restored term = %d, want 2", got)
	}
	if got := restored.Len(); got != 2 {
		t.Errorf("restored %d keys, want 2", got)
	}
	if diff := cmp.Diff(populatedMachine().Usage(), restored.Usage()); diff != "" {
		t.Errorf("restored deduplication table usage (-want +got):\n%s", diff)
	}
}

func FuzzDecodeEntry(f *testing.F) {
	for _, e := range randomLog(1, 20) {
		f.Add(e.data)
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		var e kv.Entry
		if err := kv.DecodeEntry(data, &e); err != nil {
			return
		}
		if b := encode(&e); !bytes.Equal(b, data) {
			t.Errorf("entry %x was re-encoded as %x, want the same bytes", data, b)
		}

		// The entry must have the same effect on a machine that was restored from a snapshot.
		m := populatedMachine()
		clone := roundTrip(t, m)
		want := m.Apply(8, e.Term, &e, nil)
		if got := clone.Apply(8, e.Term, &e, nil); !reflect.DeepEqual(got, want) {
			t.Errorf("entry %x: results on the restored state machine = %+v, want %+v", data, got, want)
		}
		if m.View().Hash() != clone.View().Hash() {
			t.Errorf("original and restored state machines differ after applying entry %x", data)
		}

		if roundTrip(t, m).View().Hash() != m.View().Hash() {
			t.Errorf("state after entry %x did not survive a snapshot round trip", data)
		}
	})
}

func FuzzReadSnapshot(f *testing.F) {
	f.Add(snapshot(f, new(kv.Machine)))
	f.Add(snapshot(f, populatedMachine()))

	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := kv.ReadSnapshot(bytes.NewReader(data))
		if err != nil {
			return
		}
		if got, want := roundTrip(t, m).View().Hash(), m.View().Hash(); got != want {
			t.Errorf("hash after a snapshot round trip = %x, want %x", got, want)
		}
	})
}
