package disk

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"
)

// slowSink simulates a disk with a fixed flush latency.
type slowSink struct {
	bytes.Buffer
	flushTakes time.Duration
	flushed    int // total bytes written as of the last flush
	largest    int // largest number of bytes written between flushes
	pauses     []time.Duration
}

func (s *slowSink) flush() error {
	time.Sleep(s.flushTakes)
	s.largest, s.flushed = max(s.largest, s.Len()-s.flushed), s.Len()
	return nil
}

func (s *slowSink) pause(d time.Duration) { s.pauses = append(s.pauses, d) }

// Paced should flush and pause after every chunk, regardless of the write size. Each pause lasts
// three times as long as the chunk took to write, capped at maxPause.
func TestSnapshotIsPaced(t *testing.T) {
	t.Parallel()
	const length = 10*pieceBytes + 17
	for _, c := range []struct {
		flushTakes, pause time.Duration
		writes            []int // bytes per Write call
	}{
		{2 * time.Millisecond, 6 * time.Millisecond, []int{1000, pieceBytes, 3*pieceBytes + 1, length}},
		{time.Second, maxPause, []int{length}},
	} {
		for _, n := range c.writes {
			synctest.Test(t, func(t *testing.T) {
				data := bytes.Repeat([]byte("0123456789"), length/10+1)[:length]
				s := &slowSink{flushTakes: c.flushTakes}
				w := Paced(s, s.flush, s.pause)

				for from := 0; from < length; from += n {
					b := data[from:min(from+n, length)]
					if written, err := w.Write(b); written != len(b) || err != nil {
						t.Fatalf("Write returned %d, %v, want %d, nil", written, err, len(b))
					}
				}

				if !bytes.Equal(s.Bytes(), data) {
					t.Error("the sink received other bytes than were written")
				}
				if s.largest > pieceBytes || s.Len()-s.flushed > pieceBytes || len(s.pauses) != 10 {
					t.Errorf("%d bytes in writes of %d: got pieces of up to %d bytes, %d bytes not flushed at the end, and %d pauses; want at most %d, at most %d, and 10",
						length, n, s.largest, s.Len()-s.flushed, len(s.pauses), pieceBytes, pieceBytes)
				}
				for _, d := range s.pauses {
					if d != c.pause {
						t.Errorf("paused for %v after a %v flush, want %v", d, c.flushTakes, c.pause)
					}
				}
			})
		}
	}
}
