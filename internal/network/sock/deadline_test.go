package sock

import (
	"errors"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// Reads and writes time out at the most recently requested deadline, even if an earlier one is
// still armed.
func TestNewDeadlineReplacesPreviousOne(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		deadlines []time.Duration // set in order, relative to the start time
		want      time.Duration
	}{
		"single":                  {[]time.Duration{time.Second}, time.Second},
		"extended twice":          {[]time.Duration{time.Second, 2 * time.Second, 5 * time.Second}, 5 * time.Second},
		"shortened":               {[]time.Duration{5 * time.Second, time.Second}, time.Second},
		"shortened then extended": {[]time.Duration{5 * time.Second, time.Second, 3 * time.Second}, 3 * time.Second},
		"in the past":             {[]time.Duration{time.Second, -time.Second}, 0},
		"expired then extended":   {[]time.Duration{-time.Second, time.Second}, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				ours, theirs := net.Pipe()
				defer ours.Close()
				defer theirs.Close()

				for _, operation := range []func(*Conn) error{
					func(conn *Conn) error { _, err := conn.Read(make([]byte, 1)); return err },
					func(conn *Conn) error { _, err := conn.Write([]byte("x")); return err },
				} {
					conn, start := New(ours), time.Now()
					for _, d := range tc.deadlines {
						if err := conn.SetDeadline(start.Add(d)); err != nil {
							t.Fatal(err)
						}
					}

					if err := operation(conn); !errors.Is(err, os.ErrDeadlineExceeded) {
						t.Errorf("blocked I/O returned %v, want os.ErrDeadlineExceeded", err)
					}
					if took := time.Since(start); took != tc.want {
						t.Errorf("blocked I/O timed out after %v, want %v", took, tc.want)
					}
				}
			})
		})
	}
}

func TestRemovedDeadlineDoesNotFire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer ours.Close()
		defer theirs.Close()
		conn := New(ours)
		if err := errors.Join(conn.SetDeadline(time.Now().Add(time.Second)), conn.SetDeadline(time.Time{})); err != nil {
			t.Fatal(err)
		}

		go func() {
			time.Sleep(time.Hour) // uses synctest's fake clock
			_, _ = theirs.Write([]byte("x"))
		}()
		if n, err := conn.Read(make([]byte, 1)); n != 1 || err != nil {
			t.Errorf("after the old deadline passed, Read returned (%d, %v), want (1, nil)", n, err)
		}
	})
}

// Shortening the deadline must still work after a spurious timeout has rearmed it.
func TestDeadlineCanBeBroughtForward(t *testing.T) {
	t.Parallel()
	for name, later := range map[string]time.Duration{"extended": 10 * time.Second, "removed": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				ours, theirs := net.Pipe()
				defer ours.Close()
				defer theirs.Close()

				conn, start := New(ours), time.Now()
				second := time.Time{}
				if later > 0 {
					second = start.Add(later)
				}
				if err := errors.Join(conn.SetReadDeadline(start.Add(time.Second)), conn.SetReadDeadline(second)); err != nil {
					t.Fatal(err)
				}

				go func() {
					time.Sleep(2 * time.Second) // let the first deadline expire
					_, _ = theirs.Write([]byte("x"))
				}()
				if n, err := conn.Read(make([]byte, 1)); n != 1 || err != nil {
					t.Fatalf("after the old deadline passed, Read returned (%d, %v), want (1, nil)", n, err)
				}

				if err := conn.SetReadDeadline(start.Add(3 * time.Second)); err != nil {
					t.Fatal(err)
				}
				// Don't hang if the deadline never fires.
				time.AfterFunc(time.Minute, func() { _ = theirs.Close() })
				if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("blocked I/O returned %v, want os.ErrDeadlineExceeded", err)
				}
				if took := time.Since(start); took != 3*time.Second {
					t.Errorf("blocked I/O timed out after %v, want 3s", took)
				}
			})
		})
	}
}
