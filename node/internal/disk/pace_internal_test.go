package disk

import (
	"bytes"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// slowSink simulates a disk with a fixed flush latency.
type slowSink struct {
	bytes.Buffer
	flushLatency time.Duration
	flushed      int // total bytes written as of the last flush
	maxChunk     int // largest number of bytes written between flushes
	pauses       []time.Duration
}

func (s *slowSink) flush() error {
	time.Sleep(s.flushLatency)
	s.maxChunk, s.flushed = max(s.maxChunk, s.Len()-s.flushed), s.Len()
	return nil
}

func (s *slowSink) pause(d time.Duration) { s.pauses = append(s.pauses, d) }

// Paced should flush and pause after every chunk, regardless of the write size. Each pause lasts
// three times as long as the chunk took to write, capped at maxPause.
func TestPacedWriterFlushesAndPausesAfterEachChunk(t *testing.T) {
	t.Parallel()
	const length = 10*ChunkBytes + 17
	for _, tt := range []struct {
		flushLatency, pause time.Duration
		writeSizes          []int // bytes per Write call
	}{
		{2 * time.Millisecond, 6 * time.Millisecond, []int{1000, ChunkBytes, 3*ChunkBytes + 1, length}},
		{time.Second, maxPause, []int{length}},
	} {
		for _, n := range tt.writeSizes {
			synctest.Test(t, func(t *testing.T) {
				data := bytes.Repeat([]byte("0123456789"), length/10+1)[:length]
				s := &slowSink{flushLatency: tt.flushLatency}
				w := Paced(s, s.flush, s.pause)

				for from := 0; from < length; from += n {
					b := data[from:min(from+n, length)]
					written, err := w.Write(b)
					if err != nil {
						t.Fatalf("Write: %v", err)
					}
					if written != len(b) {
						t.Fatalf("Write wrote %d bytes, want %d", written, len(b))
					}
				}

				if !bytes.Equal(s.Bytes(), data) {
					t.Errorf("%d-byte writes: data received by the sink differs from the input", n)
				}
				if s.maxChunk > ChunkBytes {
					t.Errorf("%d-byte writes: largest chunk = %d bytes, want at most %d", n, s.maxChunk, ChunkBytes)
				}
				if unflushed := s.Len() - s.flushed; unflushed > ChunkBytes {
					t.Errorf("%d-byte writes: %d bytes left unflushed, want at most %d", n, unflushed, ChunkBytes)
				}
				if len(s.pauses) != 10 {
					t.Errorf("%d-byte writes: paused %d times, want 10", n, len(s.pauses))
				}
				for _, d := range s.pauses {
					if d != tt.pause {
						t.Errorf("the writer paused for %v after a %v flush, want %v", d, tt.flushLatency, tt.pause)
					}
				}
			})
		}
	}
}

func TestWhileBusyPausesOnlyAfterLogHasGrown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var index uint64 = 7
		var err error
		var paused time.Duration
		pause := WhileBusy(func() (uint64, error) { return index, err }, func(d time.Duration) { paused = d })

		for _, step := range []struct {
			name  string
			after time.Duration
			index uint64
			err   error
			want  time.Duration
		}{
			{"idle log", busyCheckInterval, 7, nil, 0},
			{"first write", busyCheckInterval, 8, nil, 2 * maxPause},
			{"gap between writes", busyPeriod / 2, 8, nil, 2 * maxPause},
			{"more writes", busyPeriod, 9, nil, 2 * maxPause},
			{"idle again", busyPeriod, 9, nil, 0},
			{"node does not answer", busyCheckInterval, 9, os.ErrDeadlineExceeded, 2 * maxPause},
		} {
			index, err, paused = step.index, step.err, 0
			time.Sleep(step.after)
			pause(maxPause)
			if paused != step.want {
				t.Errorf("%s: pause = %v, want %v", step.name, paused, step.want)
			}
		}
	})
}
