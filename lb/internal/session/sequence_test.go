package session

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
)

// numbering returns numbers for sessions with these window sizes, and a counter of the calls of onWait.
func numbering(sizes ...uint64) (n *numbers, short *int) {
	n, short = new(numbers), new(int)
	n.onWait = func() { *short++ }
	n.set(with(n, sizes...))
	return n, short
}

func with(n *numbers, sizes ...uint64) (all []*session) {
	for _, size := range sizes {
		all = append(all, &session{numbers: n, window: window{size: size}})
	}
	return all
}

// No number is assigned twice or lies outside the window, and acked is lower than every number in use. No write waits while a
// number is free.
func TestNumbers(t *testing.T) {
	t.Parallel()
	for _, sizes := range [][]uint64{{1}, {2}, {63}, {64}, {65}, {maxWindow}, {1, 1}, {2, 65, 3}, {64, 64, 64, 64}} {
		n, _ := numbering(sizes...)
		var used []Identity
		var waiting []chan Identity
		newest := make(map[*session]uint64)
		took := func(tk Identity) {
			t.Helper()
			oldest := tk.Number
			for _, u := range used {
				if u.session == tk.session {
					oldest = min(oldest, u.Number)
				}
			}
			if tk.Number != newest[tk.session]+1 || tk.Acked >= oldest || tk.Number > tk.Acked+tk.session.size {
				t.Fatalf("sizes %d: number %d, acked %d", sizes, tk.Number, tk.Acked)
			}
			newest[tk.session], used = tk.Number, append(used, tk)
		}
		collect := func() {
			for len(waiting) > 0 {
				select {
				case tk := <-waiting[0]: // in the order of Take
					took(tk)
					waiting = waiting[1:]
				default:
					return
				}
			}
		}
		finish := func(i int) {
			tk := used[i]
			used = slices.Delete(used, i, i+1)
			tk.Finish()
			collect()
		}
		for range 4_000 {
			switch i := rand.IntN(100); {
			case i < 29:
				if tk, ch := n.Take(); ch == nil {
					took(tk)
				} else {
					waiting = append(waiting, ch)
				}
			case i < 49:
				if tk, ok := n.tryTake(); ok {
					if took(tk); len(waiting) > 0 {
						t.Fatalf("sizes %d: a number is taken while writes wait", sizes)
					}
				}
			case i < 98 && len(used) > 0:
				if rand.IntN(4) > 0 {
					finish(0) // otherwise, the window would be full most of the time
				} else {
					finish(rand.IntN(len(used)))
				}
			case len(waiting) > 0:
				j := rand.IntN(len(waiting))
				n.CancelWait(waiting[j])
				waiting = slices.Delete(waiting, j, j+1)
			}
			if tk, ok := n.free(); ok {
				if len(waiting) > 0 {
					t.Fatalf("sizes %d: a write waits while a number is free", sizes)
				}
				took(tk)
			}
		}
		for len(used) > 0 {
			finish(0)
		}
		if len(waiting) > 0 || n.queued.Load() != 0 {
			t.Errorf("sizes %d: %d wait, counted as %d", sizes, len(waiting), n.queued.Load())
		}
		for _, s := range n.all() {
			if s.used() != 0 || s.acknowledged() != newest[s] {
				t.Errorf("sizes %d: %d in use, acked %d of %d", sizes, s.used(), s.acknowledged(), newest[s])
			}
		}
	}
}

// A write that begins to wait gets a number that is freed at the same time.
func TestNumbersOfMany(t *testing.T) {
	t.Parallel()
	n := new(numbers)
	n.onWait = func() {}
	n.set(with(n, 2, 1))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 5_000 {
				tk, ok := n.tryTake()
				if !ok {
					var ch chan Identity
					if tk, ch = n.Take(); ch != nil {
						tk = <-ch
					}
				}
				tk.Finish()
			}
		})
	}
	wg.Wait() // ends only if no write is forgotten
	if n.queued.Load() != 0 {
		t.Errorf("%d wait", n.queued.Load())
	}
}

// If a session ends, the writes that wait for its numbers get one of another session, or learn that there is none. If a number
// arrives while a write cancels its wait, the number is freed.
func TestNumbersEnd(t *testing.T) {
	t.Parallel()
	n, short := numbering(1)
	first, _ := n.Take()
	_, left := n.Take()
	_, stays := n.Take()
	if *short != 2 || !n.awaited() {
		t.Errorf("numbers were short %d times", *short)
	}
	first.session.finish(first.Number) // without handOut
	if _, ok := n.tryTake(); ok {
		t.Error("a number is taken while writes wait")
	}
	n.handOut()
	n.CancelWait(left) // the number has arrived
	if tk := <-stays; tk.Number != 3 || tk.Acked != 2 {
		t.Errorf("got %+v", tk)
	}
	_, waits := n.Take()
	n.all()[0].end()
	n.set(with(n, 1))
	if tk := <-waits; tk.Number != 1 || tk.session != n.all()[0] {
		t.Errorf("got %+v", tk)
	}
	_, waits = n.Take()
	n.all()[0].end()
	n.set(nil)
	if tk := <-waits; tk.session != nil {
		t.Errorf("got %+v of a session that has ended", tk)
	}
	n.CancelWait(waits) // is allowed after the end, too
	if tk, ch := n.Take(); tk.session != nil || ch != nil {
		t.Errorf("after the end, Take returns %+v", tk)
	}
	if _, ok := n.tryTake(); ok || n.queued.Load() != 0 {
		t.Errorf("after the end, there is a number, or %d wait", n.queued.Load())
	}
}

// tryTake returns a number if one is free and no write waits for it.
func (n *numbers) tryTake() (Identity, bool) {
	id, granted := n.Take()
	if granted != nil {
		n.CancelWait(granted)
	}
	return id, id.IsSet()
}
