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
func TestNumbersAgainstAModel(t *testing.T) {
	t.Parallel()
	type place struct{ session, slot uint64 }
	rnd := rand.New(rand.NewPCG(1, 5))
	m := new(kv.Machine)
	newest := make(map[place]uint64)
	results := make(map[place]kv.Result)
	for i := range byte(3) {
		apply(m, kv.Command{Op: kv.OpOpenSession, ID: kv.DedupID{Session: kv.SessionID{i}}})
	}

	for step := range uint64(4_000) {
		at := place{rnd.Uint64N(3), []uint64{0, 1, 2, 500, kv.Slots - 1}[rnd.IntN(5)]}
		number := at.slot + kv.Slots*(1+step/100+rnd.Uint64N(3))
		rev := apply(m, put("k", "v"))[0].Rev
		got := apply(m, in(put("k", "v"), byte(at.session), number))[0]

		want := kv.Result{Index: m.Index(), Status: kv.StatusResponseDropped}
		if number == newest[at] {
			want = results[at]
			want.Replayed = true
		} else if number > newest[at] {
			want = kv.Result{Index: m.Index(), Rev: rev + 1, Writes: got.Writes, Found: true}
			newest[at] = number
			results[at] = got
		}
		if got != want {
			t.Fatalf("step %d: sequence number %d (highest in slot: %d): result = %+v, want %+v", step, number, newest[at], got, want)
		}

		switch rnd.IntN(60) {
		case 0:
			m.View()
		case 1:
			m = restored(t, m)
		}
	}

	if got := m.Usage().Responses; got != len(results) {
		t.Errorf("stored responses = %d, want %d", got, len(results))
	}
}

// A view must not change when sessions are later used, renewed, closed or reopened.
func TestViewsOfSessionsDoNotMove(t *testing.T) {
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
				apply(m, in(put("k", "v"), byte(i), 10*round+n+1))
			}
		}

		v, before := m.View(), m.View().Hash()
		readers.Go(func() {
			for range 5 {
				if v.Hash() != before {
					t.Errorf("round %d: view's hash changed after later commands", round)
				}
			}
		})

		command(kv.OpRenewSession, 0)
		command(kv.OpCloseSession, 1+int(round%4))
	}
}

// machineWithFullSessions returns a machine with the given number of sessions, each using all of
// its slots.
func filled(sessions int) *kv.Machine {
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
func TestOpenBeforeTheSweep(t *testing.T) {
	s := newStory(t)
	s.fill()
	s.pass(timeout)

	const last = maxSessions - 1
	if got := s.open(last); got != kv.StatusOK {
		t.Errorf("reopening an expired session: got status %d, want StatusOK", got)
	}

	// One session has been removed, one is expired but still stored, and one is new.
	s.wantSessions(last, (last-1)*kv.Slots)
	s.want(in(put("a", "new"), last, 1), kv.StatusOK, false)
	s.holds("a", "new")
}

func TestNumberAllocatesNothing(t *testing.T) {
	m := new(kv.Machine)
	apply(m, kv.Command{Op: kv.OpOpenSession, ID: kv.DedupID{Session: kv.SessionID{1}}})
	e := kv.Entry{Term: 1, Commands: []kv.Command{put("key", "value")}}
	dst := make([]kv.Result, 0, 1)
	c := &e.Commands[0]
	one := func() { dst = m.Apply(m.Index()+1, 1, &e, dst[:0]) }
	plain := testing.AllocsPerRun(1000, one)

	next := func() {
		c.ID = kv.DedupID{Session: kv.SessionID{1}, Sequence: c.ID.Sequence + 1}
		one()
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
func TestViewCopiesNoAnswers(t *testing.T) {
	const sessions, one = 200, kv.Slots * 64
	m := filled(sessions)

	taken := allocated(func() { m.View() })
	used := allocated(func() { apply(m, in(put("k", "v"), 0, 1)) })
	again := allocated(func() { apply(m, in(put("k", "v"), 0, 2)) })

	if taken > 4<<10 {
		t.Errorf("taking a view allocated %d bytes, want at most %d", taken, 4<<10)
	}
	if used > one+16<<10 {
		t.Errorf("first write after a view allocated %d bytes, want at most %d", used, one+16<<10)
	}
	if again > 4<<10 {
		t.Errorf("second write after a view allocated %d bytes, want at most %d", again, 4<<10)
	}
	if u := m.Usage(); u.Responses != sessions*kv.Slots {
		t.Errorf("%d results are stored, want %d", u.Responses, sessions*kv.Slots)
	}
}

// allocatedBytes returns the number of bytes that f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// Reporting a response as delivered frees its space, but does not allow the write to be executed
// again.
func TestDeliveredResponsesAreFreed(t *testing.T) {
	s := newStory(t, func(l *kv.Limits) { l.MaxKeyBytes = 2000 })
	s.open(1)
	long := func(number uint64) kv.Command { return in(optimistic(strings.Repeat("r", 1000)), 1, number) }
	deliver := func(numbers ...uint64) {
		s.do(kv.Command{Op: kv.OpRenewSession, ID: kv.DedupID{Session: kv.SessionID{1}}, Delivered: numbers})
	}

	s.want(long(1), kv.StatusOK, false)
	s.want(long(2+kv.Slots), kv.StatusOK, false)
	deliver(2, 900) // a stale report must not free a newer response in the same slot
	s.want(long(3), kv.StatusFull, false)
	if fill := s.m.Fill(); fill.Responses != 1 {
		t.Errorf("fill ratios = %+v, want Responses to be 1", fill)
	}

	deliver(1)
	s.want(long(4), kv.StatusOK, false)
	s.want(long(1), kv.StatusResponseDropped, false)
	s.want(long(2+kv.Slots), kv.StatusOK, true)
}
