package sock

import (
	"errors"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// Reads and writes end at the last deadline that was requested, not at an earlier one that is still
// set.
func TestDeadlines(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		deadlines []time.Duration // requested one after the other, relative to the start
		want      time.Duration
	}{
		"one":                  {[]time.Duration{time.Second}, time.Second},
		"later ones":           {[]time.Duration{time.Second, 2 * time.Second, 5 * time.Second}, 5 * time.Second},
		"a sooner one":         {[]time.Duration{5 * time.Second, time.Second}, time.Second},
		"sooner, then later":   {[]time.Duration{5 * time.Second, time.Second, 3 * time.Second}, 3 * time.Second},
		"one in the past":      {[]time.Duration{time.Second, -time.Second}, 0},
		"past, then a new one": {[]time.Duration{-time.Second, time.Second}, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				ours, theirs := net.Pipe()
				defer ours.Close()
				defer theirs.Close()
				for _, operation := range []func(*Conn) error{
					func(p *Conn) error { _, err := p.Read(make([]byte, 1)); return err },
					func(p *Conn) error { _, err := p.Write([]byte("x")); return err },
				} {
					p, start := New(ours), time.Now()
					for _, d := range c.deadlines {
						if err := p.SetDeadline(start.Add(d)); err != nil {
							t.Fatal(err)
						}
					}
					if err := operation(p); !errors.Is(err, os.ErrDeadlineExceeded) {
						t.Errorf("got error %v, want a timeout", err)
					}
					if took := time.Since(start); took != c.want {
						t.Errorf("timed out after %v, want %v", took, c.want)
					}
				}
			})
		})
	}
}

func TestRemovedDeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer ours.Close()
		defer theirs.Close()
		p := New(ours)
		if err := errors.Join(p.SetDeadline(time.Now().Add(time.Second)), p.SetDeadline(time.Time{})); err != nil {
			t.Fatal(err)
		}
		go func() {
			time.Sleep(time.Hour) // virtual time of synctest
			_, _ = theirs.Write([]byte("x"))
		}()
		if n, err := p.Read(make([]byte, 1)); n != 1 || err != nil {
			t.Errorf("got %d bytes and error %v, want 1 byte", n, err)
		}
	})
}

// After an earlier deadline has passed, a new deadline before the current one takes effect.
func TestEarlierDeadlineAfterRearm(t *testing.T) {
	t.Parallel()
	for name, later := range map[string]time.Duration{"a later one": 10 * time.Second, "none": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				ours, theirs := net.Pipe()
				defer ours.Close()
				defer theirs.Close()
				p, start := New(ours), time.Now()
				second := time.Time{}
				if later > 0 {
					second = start.Add(later)
				}
				if err := errors.Join(p.SetReadDeadline(start.Add(time.Second)), p.SetReadDeadline(second)); err != nil {
					t.Fatal(err)
				}
				go func() {
					time.Sleep(2 * time.Second) // virtual time of synctest; the first deadline has passed
					_, _ = theirs.Write([]byte("x"))
				}()
				if n, err := p.Read(make([]byte, 1)); n != 1 || err != nil {
					t.Fatalf("got %d bytes and error %v, want 1 byte", n, err)
				}
				if err := p.SetReadDeadline(start.Add(3 * time.Second)); err != nil {
					t.Fatal(err)
				}
				// This ends the test even without a timeout.
				time.AfterFunc(time.Minute, func() { _ = theirs.Close() })
				if _, err := p.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("got error %v, want a timeout", err)
				}
				if took := time.Since(start); took != 3*time.Second {
					t.Errorf("timed out after %v, want 3s", took)
				}
			})
		})
	}
}
