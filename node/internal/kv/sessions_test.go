package kv_test

import (
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// Each sequence number is executed once, and its result is replayed until a higher number takes
// over the slot. Views, restores and other sessions must not affect this.
func TestSessionsMatchReferenceModel(t *testing.T) {
	t.Parallel()
	type slotID struct{ session, slot uint64 }
	rnd := rand.New(rand.NewPCG(1, 5))
	m := new(kv.Machine)
	newest := make(map[slotID]uint64)
	results := make(map[slotID]kv.Result)
	for i := range byte(3) {
		apply(m, kv.Command{Op: kv.OpOpenSession, ID: kv.DedupID{Session: kv.SessionID{i}}})
	}

	for step := range uint64(4_000) {
		id := slotID{rnd.Uint64N(3), []uint64{0, 1, 2, 500, kv.Slots - 1}[rnd.IntN(5)]}
		seq := id.slot + kv.Slots*(1+step/100+rnd.Uint64N(3))
		rev := apply(m, put("k", "v"))[0].Rev
		got := apply(m, inSession(put("k", "v"), byte(id.session), seq))[0]

		want := kv.Result{Index: m.Index(), Status: kv.StatusResponseDropped}
		if seq == newest[id] {
			want = results[id]
			want.Replayed = true
		} else if seq > newest[id] {
			want = kv.Result{Index: m.Index(), Rev: rev + 1, Writes: got.Writes, Found: true}
			newest[id] = seq
			results[id] = got
		}
		if got != want {
			t.Fatalf("step %d: the write with sequence number %d (latest accepted in its slot is %d) returned %+v, want %+v", step, seq, newest[id], got, want)
		}

		switch rnd.IntN(60) {
		case 0:
			m.View()
		case 1:
			m = roundTrip(t, m)
		}
	}

	if got := m.Usage().Responses; got != len(results) {
		t.Errorf("stored responses = %d, want %d", got, len(results))
	}
}

// A view must not change when sessions are later used, renewed, closed or reopened.
func TestSnapshotIsUnaffectedByLaterSessionChanges(t *testing.T) {
	t.Parallel()
	var readers sync.WaitGroup
	defer readers.Wait()
	m := new(kv.Machine)
	const sessions = 5
	command := func(op kv.Op, id int) {
		apply(m, kv.Command{Op: op, ID: kv.DedupID{Session: kv.SessionID{byte(id)}}})
	}

	for round := range uint64(40) {
		for i := range sessions {
			command(kv.OpOpenSession, i)
			for n := range uint64(20) {
				apply(m, inSession(put("k", "v"), byte(i), 10*round+n+1))
			}
		}

		v, before := m.View(), m.View().Hash()
		readers.Go(func() {
			for range 5 {
				if v.Hash() != before {
					t.Errorf("round %d: commands changed the hash of an earlier in-memory snapshot", round)
				}
			}
		})

		command(kv.OpRenewSession, 0)
		command(kv.OpCloseSession, 1+int(round%4))
	}
}

// machineWithFullSessions returns a machine with the given number of sessions, each using all of
// its slots.
func machineWithFullSessions(sessions int) *kv.Machine {
	m := new(kv.Machine)
	limits := kv.DefaultLimits()
	limits.MaxSessions = uint64(sessions)
	apply(m, kv.Command{Op: kv.OpTermStart, Limits: limits})

	for i := range sessions {
		c := put("k", "v")
		c.ID.Session = kv.SessionID{byte(i >> 8), byte(i)}
		apply(m, kv.Command{Op: kv.OpOpenSession, ID: c.ID})
		for c.ID.Sequence < kv.Slots {
			c.ID.Sequence++
			apply(m, c)
		}
	}
	return m
}

// An expired session can be reopened before it has been removed, and starts out empty.
func TestExpiredSessionIsEmptyWhenReopened(t *testing.T) {
	f := newFixture(t)
	f.fillSessions()
	f.advance(sessionTimeout)

	const last = maxSessions - 1
	if got := f.open(last); got != kv.StatusOK {
		t.Errorf("reopening an expired session: got status %d, want StatusOK", got)
	}

	// One session has been removed, one is expired but still stored, and one is new.
	f.wantSessions(last, (last-1)*kv.Slots)
	f.wantResult(inSession(put("a", "new"), last, 1), kv.StatusOK, false)
	f.wantValue("a", "new")
}

func TestSequenceNumberAddsNoAllocations(t *testing.T) {
	m := new(kv.Machine)
	apply(m, kv.Command{Op: kv.OpOpenSession, ID: kv.DedupID{Session: kv.SessionID{1}}})
	e := kv.Entry{Term: 1, Commands: []kv.Command{put("key", "value")}}
	dst := make([]kv.Result, 0, 1)
	c := &e.Commands[0]
	write := func() { dst = m.Apply(m.Index()+1, 1, &e, dst[:0]) }
	plain := testing.AllocsPerRun(1000, write)

	next := func() {
		c.ID = kv.DedupID{Session: kv.SessionID{1}, Sequence: c.ID.Sequence + 1}
		write()
	}
	for range kv.Slots {
		next() // warm up by allocating all of the slots
	}

	if n := testing.AllocsPerRun(1000, next); n > plain {
		t.Errorf("write with a sequence number made %v allocations, want at most %v", n, plain)
	}
	if got := dst[0].Status; got != kv.StatusOK {
		t.Errorf("write with a sequence number: status = %s, want StatusOK", statusNames[got])
	}
}

// Taking a view does not copy any results. Each session's results are copied the next time it is
// used. This test measures allocations, so it cannot run in parallel.
func TestTakingSnapshotDoesNotCopyStoredResponses(t *testing.T) {
	const sessions, sessionBytes = 200, kv.Slots * 64
	m := machineWithFullSessions(sessions)

	viewBytes := allocatedBytes(func() { m.View() })
	firstBytes := allocatedBytes(func() { apply(m, inSession(put("k", "v"), 0, 1)) })
	secondBytes := allocatedBytes(func() { apply(m, inSession(put("k", "v"), 0, 2)) })

	if viewBytes > 4<<10 {
		t.Errorf("taking an in-memory snapshot allocated %d bytes, want at most %d", viewBytes, 4<<10)
	}
	if firstBytes > sessionBytes+16<<10 {
		t.Errorf("after a snapshot, the first write allocated %d bytes, want at most %d", firstBytes, sessionBytes+16<<10)
	}
	if secondBytes > 4<<10 {
		t.Errorf("after a snapshot, the second write allocated %d bytes, want at most %d", secondBytes, 4<<10)
	}
	if u := m.Usage(); u.Responses != sessions*kv.Slots {
		t.Errorf("%d results are stored, want %d", u.Responses, sessions*kv.Slots)
	}
}

// allocatedBytes returns the number of bytes that f allocates.
func allocatedBytes(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// Reporting a response as delivered frees its space, but does not allow the write to be executed
// again.
func TestStoredResponsesAreFreedOnceDelivered(t *testing.T) {
	f := newFixture(t, func(l *kv.Limits) { l.MaxKeyBytes = 2000 })
	f.open(1)
	large := func(seq uint64) kv.Command { return inSession(optimistic(strings.Repeat("r", 1000)), 1, seq) }
	deliver := func(numbers ...uint64) {
		f.apply(kv.Command{Op: kv.OpRenewSession, ID: kv.DedupID{Session: kv.SessionID{1}}, Delivered: numbers})
	}

	f.wantResult(large(1), kv.StatusOK, false)
	f.wantResult(large(2+kv.Slots), kv.StatusOK, false)
	deliver(2, 900) // a stale report must not free a newer response in the same slot
	f.wantResult(large(3), kv.StatusFull, false)
	if fill := f.m.FillRatios(); fill.Responses != 1 {
		t.Errorf("deduplication table usage = %+v, want the Responses field to be 1 (full)", fill)
	}

	deliver(1)
	f.wantResult(large(4), kv.StatusOK, false)
	f.wantResult(large(1), kv.StatusResponseDropped, false)
	f.wantResult(large(2+kv.Slots), kv.StatusOK, true)
}
