package disk

import (
	"io"
	"os"
	"time"
)

// The log and the snapshots share a disk. Writing a snapshot at full speed would queue up hundreds
// of megabytes of I/O, and every log append would have to wait behind it. To avoid this, we write
// snapshots in chunks, flushing each one and then pausing to let appends through.
const (
	ChunkBytes  = 256 << 10             // how much Paced writes between pauses
	pauseFactor = 3                     // length of a pause relative to the preceding write
	maxPause    = 25 * time.Millisecond // pauses alone never throttle writes below 10 MB/s
)

// PauseAfter returns how long to pause after a large write of the given duration, to let log
// appends through.
func PauseAfter(elapsed time.Duration) time.Duration { return min(pauseFactor*elapsed, maxPause) }

// pacedWriter is the writer returned by Paced.
type pacedWriter struct {
	dst        io.Writer
	flush      func() error
	pause      func(time.Duration)
	chunkLen   int       // bytes written so far in the current chunk
	chunkStart time.Time // start time of the current chunk
}

// Paced wraps w so that bulk writes do not delay the log. After every 256 KiB, the returned writer
// calls flush and then pause.
//
// flush must block until everything written so far has been sent to its destination. pause should
// sleep for the given duration, but may return early if the write has become urgent.
func Paced(w io.Writer, flush func() error, pause func(time.Duration)) io.Writer {
	return &pacedWriter{dst: w, flush: flush, pause: pause}
}

// Write implements io.Writer.
func (w *pacedWriter) Write(b []byte) (written int, err error) {
	for written < len(b) {
		if w.chunkLen == 0 {
			w.chunkStart = time.Now()
		}

		end := min(len(b), written+ChunkBytes-w.chunkLen)
		n, err := w.dst.Write(b[written:end])
		written += n
		w.chunkLen += n
		if err != nil {
			return written, err
		}

		if w.chunkLen == ChunkBytes {
			w.chunkLen = 0
			if err := w.flush(); err != nil {
				return written, err
			}
			w.pause(PauseAfter(time.Since(w.chunkStart)))
		}
	}
	return written, nil
}

const (
	busyCheckInterval = 50 * time.Millisecond
	busyPeriod        = time.Second // how long a log counts as busy after it has grown

	// A backup also competes with writes for the processors, at both ends, so it pauses for longer than
	// a snapshot.
	busyPauseFactor = 2
)

// WhileBusy returns a pause function for Paced that only calls pause if the log has grown recently.
// index returns the log's current position. If it fails, the log is assumed to be busy.
func WhileBusy(index func() (uint64, error), pause func(time.Duration)) func(time.Duration) {
	last, _ := index() // after an error, the next result counts as growth
	checkedAt := time.Now()
	var busyUntil time.Time

	return func(d time.Duration) {
		// While the log is known to be busy, there is nothing to learn.
		if now := time.Now(); now.Sub(checkedAt) >= busyCheckInterval && !now.Before(busyUntil) {
			current, err := index()
			checkedAt = time.Now()
			if err != nil || current != last {
				busyUntil = checkedAt.Add(busyPeriod)
			}
			last = current
		}

		if time.Now().Before(busyUntil) {
			pause(busyPauseFactor * d)
		}
	}
}

// ShrinkBytes is the number of bytes that Shrink frees in each step.
const ShrinkBytes = 4 << 20

// Shrink truncates f incrementally, because freeing a large file in one go delays the log's fsyncs.
// It calls pause after each step, and gives up and returns false if pause returns false.
//
// Otherwise it returns true, and the caller should delete the file. Unless an error occurred, only
// one chunk is left by then.
func Shrink(f *os.File, pause func(time.Duration) bool) bool {
	info, err := f.Stat()
	if err != nil {
		return true
	}

	for size := info.Size() - ShrinkBytes; size > 0; size -= ShrinkBytes {
		start := time.Now()
		if f.Truncate(size) != nil {
			break
		}
		if !pause(PauseAfter(time.Since(start))) {
			return false
		}
	}
	return true
}
