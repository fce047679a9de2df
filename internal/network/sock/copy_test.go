package sock

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// A copyRun is a Copy between two connections. The test writes to sender and reads from receiver.
type copyRun struct {
	sender, receiver *net.TCPConn
	src, dst         *net.TCPConn

	done    chan struct{}
	written int64
	err     error
}

func newCopyRun(t *testing.T) *copyRun {
	t.Helper()
	src, sender := connPair(t)
	dst, receiver := connPair(t)
	return &copyRun{
		sender: sender.(*net.TCPConn), receiver: receiver.(*net.TCPConn),
		src: src.Conn.(*net.TCPConn), dst: dst.Conn.(*net.TCPConn), done: make(chan struct{}),
	}
}

// start runs the Copy, and closes dst afterwards. inspect may be nil.
func (r *copyRun) start(inspect func([]byte)) *copyRun {
	if inspect == nil {
		inspect = func([]byte) {}
	}
	go func() {
		defer close(r.done)
		written, readErr, writeErr := Copy(r.dst, r.src, inspect)
		r.written, r.err = written, errors.Join(readErr, writeErr)
		_ = r.dst.Close()
	}()
	return r
}

// transfer sends data and the end of the stream, and checks that exactly that arrives.
func (r *copyRun) transfer(t *testing.T, data []byte) {
	t.Helper()
	go func() {
		_, _ = r.sender.Write(data) // a failure shows below
		_ = r.sender.CloseWrite()
	}()
	r.wantReceived(t, data)
}

func (r *copyRun) wantReceived(t *testing.T, want []byte) {
	t.Helper()
	got, err := io.ReadAll(r.receiver)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("received %d bytes that differ from the %d that were sent", len(got), len(want))
	}

	if <-r.done; r.err != nil {
		t.Errorf("Copy returned %v, want nil", r.err)
	}
	if r.written != int64(len(want)) {
		t.Errorf("Copy counted %d bytes, want %d", r.written, len(want))
	}
}

// startStalled starts a Copy of a long stream that nobody reads, and waits until large pieces are moving.
func startStalled(t *testing.T) *copyRun {
	t.Helper()
	r := newCopyRun(t)
	moving, total := make(chan struct{}, 1), 0
	r.start(func(piece []byte) {
		if total += len(piece); piece == nil || total > 4*minSplice {
			select {
			case moving <- struct{}{}:
			default:
			}
		}
	})

	go func() {
		for zeros := make([]byte, 1<<20); ; { // until the test closes the connection
			if _, err := r.sender.Write(zeros); err != nil {
				return
			}
		}
	}()
	<-moving
	return r
}

func randomBytes(size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(data)
	return data
}

func TestCopyDeliversEveryByteAndTheEnd(t *testing.T) {
	t.Parallel()
	for _, size := range []int{0, 1, minSplice - 1, minSplice, len(copyBuffer{}) + 1, pipeSize + 1, 16 << 20} {
		newCopyRun(t).start(nil).transfer(t, randomBytes(size))
	}
}

func TestCopyWaitsForSlowReader(t *testing.T) {
	t.Parallel()
	r := newCopyRun(t)
	if err := r.dst.SetWriteBuffer(16 << 10); err != nil {
		t.Fatal(err)
	}
	r.start(nil).transfer(t, randomBytes(1<<20))
}

// The balancer has to see how a PostgreSQL session ends, even right after a large result.
func TestCopyShowsSmallPieceThatFollowsLargeOne(t *testing.T) {
	t.Parallel()
	r := newCopyRun(t)
	large := randomBytes(minSplice + 1000)
	if _, err := r.sender.Write(large); err != nil { // before the start, so that it is a single piece
		t.Fatal(err)
	}

	var last string
	r.start(func(piece []byte) { last = string(piece) })
	if _, err := io.ReadFull(r.receiver, large); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(r.sender, "goodbye"); err != nil {
		t.Fatal(err)
	}
	_ = r.sender.Close()

	if <-r.done; last != "goodbye" {
		t.Errorf("the last piece was %.20q, want goodbye", last)
	}
}

func TestCopyReportsResetDuringLargeTransfer(t *testing.T) {
	t.Parallel()
	r := startStalled(t)
	New(r.sender).Reset()
	_, _ = io.Copy(io.Discard, r.receiver)

	if <-r.done; !errors.Is(r.err, syscall.ECONNRESET) {
		t.Errorf("Copy returned %v, want a reset", r.err)
	}
}

func TestCopyContinuesAfterUrgentData(t *testing.T) {
	t.Parallel()
	r := newCopyRun(t)
	data := randomBytes(minSplice + 1000)
	raw, _ := r.sender.SyscallConn()
	_, err1 := r.sender.Write(data)
	err2 := raw.Control(func(fd uintptr) { _ = unix.Send(int(fd), []byte("!"), unix.MSG_OOB) })
	_, err3 := io.WriteString(r.sender, "after")
	if err := errors.Join(err1, err2, err3, r.sender.CloseWrite()); err != nil {
		t.Fatal(err)
	}

	r.start(nil).wantReceived(t, append(data, "after"...))
}

// This test is not parallel, so that no other one takes the pipes.
func TestCopyIsNotAffectedByOtherConnections(t *testing.T) {
	var stalled []*copyRun
	for range maxPipes + 1 {
		stalled = append(stalled, startStalled(t))
	}
	newCopyRun(t).start(nil).transfer(t, randomBytes(4<<20)) // while they hold every pipe

	for _, r := range stalled {
		New(r.receiver).Reset()
		if <-r.done; r.err == nil {
			t.Error("Copy returned nil after its reader was gone, want an error")
		}
	}
	for range maxPipes {
		newCopyRun(t).start(nil).transfer(t, randomBytes(1<<20)) // must not get what was left in a pipe
	}
}

// This test is not parallel, because it measures the heap.
func TestIdleCopyHoldsNoBuffer(t *testing.T) {
	heap := func() int64 {
		runtime.GC()
		runtime.GC() // a sync.Pool keeps its items for two cycles
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}

	const count = 100
	before := heap()
	for range count {
		r := newCopyRun(t).start(nil)
		if _, err := r.sender.Write([]byte("?")); err != nil {
			t.Fatal(err)
		}
		if _, err := r.receiver.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}

	// This includes the four sockets.
	if each := (heap() - before) / count; each > 8<<10 {
		t.Errorf("an idle Copy holds %d bytes, want at most 8 KiB", each)
	}
}
