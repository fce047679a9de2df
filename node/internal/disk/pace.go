package disk

import (
	"io"
	"os"
	"time"
)

// The log and the snapshots share a disk. If a snapshot were written at full speed, hundreds of MB
// would be queued at the disk, and every append to the log would wait behind them. Therefore a
// snapshot is written in pieces: each piece is flushed before the next one, and the disk is left to
// the log for some time in between.
const (
	pieceBytes  = 256 << 10
	pauseFactor = 3                     // a pause is this many times as long as the write before it
	maxPause    = 25 * time.Millisecond // the pauses alone allow at least 10 MB/s
)

// PauseAfter returns how long to leave the disk to the log after a large write that took the given
// time.
func PauseAfter(took time.Duration) time.Duration { return min(pauseFactor*took, maxPause) }

// pacedWriter implements Paced.
type pacedWriter struct {
	dst      io.Writer
	flush    func() error
	pause    func(time.Duration)
	pieceLen int       // bytes written of the current piece
	began    time.Time // when the current piece began
}

// Paced returns a writer to w for large amounts of data, which must not delay the log. After every
// 256 KiB, it calls flush, which blocks until the data written so far has been sent to its
// destination. Then it calls pause, which blocks for the given time, or for less if the data has
// become urgent.
func Paced(w io.Writer, flush func() error, pause func(time.Duration)) io.Writer {
	return &pacedWriter{dst: w, flush: flush, pause: pause}
}

// Write implements io.Writer.
func (w *pacedWriter) Write(b []byte) (written int, err error) {
	for written < len(b) {
		if w.pieceLen == 0 {
			w.began = time.Now()
		}
		end := min(len(b), written+pieceBytes-w.pieceLen)
		n, err := w.dst.Write(b[written:end])
		written += n
		w.pieceLen += n
		if err != nil {
			return written, err
		}
		if w.pieceLen == pieceBytes {
			w.pieceLen = 0
			if err := w.flush(); err != nil {
				return written, err
			}
			w.pause(PauseAfter(time.Since(w.began)))
		}
	}
	return written, nil
}

// ShrinkBytes is how much of a file Shrink frees at a time.
const ShrinkBytes = 4 << 20

// Shrink frees the space of f in pieces, because freeing a large file at once delays the fsync of the
// log. It calls pause after each piece. If pause returns false, Shrink stops and returns false.
// Otherwise it returns true, and the caller removes the rest: the last piece, or more after an error.
func Shrink(f *os.File, pause func(time.Duration) bool) bool {
	info, err := f.Stat()
	if err != nil {
		return true
	}
	for size := info.Size() - ShrinkBytes; size > 0; size -= ShrinkBytes {
		began := time.Now()
		if f.Truncate(size) != nil {
			break
		}
		if !pause(PauseAfter(time.Since(began))) {
			return false
		}
	}
	return true
}
