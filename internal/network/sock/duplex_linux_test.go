package sock

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A duplexRun is a Duplex between two peers.
type duplexRun struct {
	*Duplex
	peers, conns [2]*net.TCPConn
}

func newDuplexRun(t *testing.T) *duplexRun {
	t.Helper()
	r := new(duplexRun)
	var sides [2]Side
	for i := range sides {
		conn, peer := connPair(t)
		r.conns[i], r.peers[i] = conn.Conn.(*net.TCPConn), peer.(*net.TCPConn)
		_ = peer.SetDeadline(time.Now().Add(harness.WaitTimeout))
		sides[i] = Side{Conn: r.conns[i], CloseWrite: r.conns[i].CloseWrite}
	}
	r.Duplex = NewDuplex(sides[0], sides[1])
	return r
}

func (r *duplexRun) copyFrom(side int) {
	_, readErr, writeErr := Copy(r.conns[1-side], r.conns[side], func([]byte) {})
	r.Stopped(side, readErr, writeErr)
}

// start copies in both directions. It closes the returned channel after the connections.
func (r *duplexRun) start() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		var wg sync.WaitGroup
		wg.Go(func() { r.copyFrom(0) })
		r.copyFrom(1)
		wg.Wait()
		r.Flush()
		r.close()
	}()
	return done
}

// sendAndReset has peer 0 send data and then a reset, and waits until both have arrived.
func (r *duplexRun) sendAndReset(t *testing.T, data []byte) {
	t.Helper()
	if _, err := io.Copy(r.peers[0], bytes.NewReader(data)); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the data to arrive", func() bool { return isDelivered(r.peers[0]) })
	New(r.peers[0]).Reset()
	harness.Until(t, "the reset to arrive", func() bool { return !isEstablished(r.conns[0]) })
}

func (r *duplexRun) wantReceived(t *testing.T, want []byte, wantErr error) {
	t.Helper()
	got, err := io.ReadAll(r.peers[1])
	if !bytes.Equal(got, want) {
		t.Errorf("received %d bytes, want %d", len(got), len(want))
	}
	if !errors.Is(err, wantErr) {
		t.Errorf("the stream ended with %v, want %v", err, wantErr)
	}
}

func TestResetFollowsDataThatSlowReaderHasYetToTake(t *testing.T) {
	t.Parallel()
	r := newDuplexRun(t)
	_ = r.conns[1].SetWriteBuffer(1 << 20)
	r.start()

	data := bytes.Repeat([]byte("x"), 256<<10) // more than the reader's window
	r.sendAndReset(t, data)
	r.wantReceived(t, data, syscall.ECONNRESET)
}

// The kernel reports a reset to the first call only. A read after that write returns io.EOF.
func TestResetIsPassedOnIfWriteSawItFirst(t *testing.T) {
	t.Parallel()
	for _, readerStopsFirst := range []bool{false, true} {
		r := newDuplexRun(t)
		r.sendAndReset(t, []byte("half"))
		_, writeErr := r.conns[0].Write([]byte("?"))

		if readerStopsFirst {
			r.copyFrom(0)
			r.Stopped(1, nil, writeErr)
		} else {
			r.Stopped(1, nil, writeErr)
			r.copyFrom(0)
		}
		r.Flush()
		r.wantReceived(t, []byte("half"), syscall.ECONNRESET)
	}
}

func TestWholeStreamEndsCleanlyAlthoughResetFollows(t *testing.T) {
	t.Parallel()
	r := newDuplexRun(t)
	if _, err := r.peers[0].Write([]byte("whole")); err != nil {
		t.Fatal(err)
	}
	_ = r.peers[0].CloseWrite()
	r.sendAndReset(t, nil)

	<-r.start()
	r.wantReceived(t, []byte("whole"), nil)
}

// A peer that has sent everything and closed answers a later keepalive probe with a reset.
func TestOnlyCutStreamLimitsSlowReader(t *testing.T) {
	t.Parallel()
	for _, wantErr := range []error{nil, syscall.ECONNRESET} {
		r := newDuplexRun(t)
		if _, err := r.peers[0].Write([]byte("data")); err != nil {
			t.Fatal(err)
		}
		isWhole := wantErr == nil
		if isWhole {
			_ = r.peers[0].CloseWrite()
		}
		r.sendAndReset(t, nil)

		r.Check() // before the copy has got to the data
		if isLimited := r.limit != nil; isLimited == isWhole {
			t.Errorf("whole stream: %v, reader's time is limited: %v", isWhole, isLimited)
		}
		<-r.start()
		r.wantReceived(t, []byte("data"), wantErr)
	}
}

func TestStalledReaderIsResetAfterGrace(t *testing.T) {
	t.Parallel()
	r := newDuplexRun(t)
	r.grace = time.Millisecond
	done := r.start()

	// Fill every buffer on the way, so that the copy is stuck in a write and cannot read the reset.
	harness.Until(t, "the copy to get stuck", func() bool {
		_ = r.peers[0].SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
		n, _ := r.peers[0].Write(make([]byte, 1<<20))
		return n == 0
	})
	New(r.peers[0]).Reset()

	harness.Until(t, "the connections to close", func() bool {
		r.Check()
		select {
		case <-done:
			return true
		default:
			return false
		}
	})
	if _, err := io.Copy(io.Discard, r.peers[1]); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the stream ended with %v, want a reset", err)
	}
}
