package upstream

import (
	"cmp"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/network/sock"
	"golang.org/x/sys/unix"
)

// tunnel forwards a 101 response and then copies data in both directions until both sides have
// closed, the tunnel has been idle for IdleTimeout or Streams ends it.
func (t *Trip) tunnel(done RelayFunc) {
	s := t.openStream(tunneled)
	t.releaseBuffers()

	serve := func(client *httpserver.Tunnel) {
		tracker := &idleTracker{start: time.Now(), timeout: t.req.IdleTimeout}
		duplex := sock.NewDuplex(
			sock.Side{Conn: client.Socket(), CloseWrite: client.CloseWrite},
			sock.Side{Conn: t.conn.Conn.Conn, CloseWrite: t.conn.CloseWrite})

		var wg sync.WaitGroup
		wg.Go(func() {
			pipe(duplex, 0, t.conn, func(deadline time.Time) (batch, error) { return readClient(client, deadline) }, tracker)
		})
		t.relayed = pipe(duplex, 1, client, s.readTunnel, tracker)
		wg.Wait()
		duplex.Flush()
	}
	t.req.Client.Tunnel(serve, func() { done(t.relayed, s.close()) })
}

// readClient waits for the client's next data.
func readClient(client *httpserver.Tunnel, deadline time.Time) (b batch, err error) {
	_ = client.SetReadDeadline(deadline) // Await will report any error
	waitErr := client.Await(func() bool {
		b, err = readBatch(client)
		if errors.Is(err, unix.EAGAIN) {
			err = nil
			return b.n > 0
		}
		return true
	})
	return b, cmp.Or(waitErr, err)
}

// readTunnel waits for the backend's next data.
func (s *stream) readTunnel(deadline time.Time) (b batch, err error) {
	if err := s.await(deadline); err != nil {
		return batch{}, err
	}

	s.conn.Poll(func() { b, err = readBatch(s.conn.Reader) })
	if errors.Is(err, unix.EAGAIN) {
		return b, nil
	}
	return b, err
}

// idleTracker records when a tunnel last carried data in either direction.
type idleTracker struct {
	start   time.Time
	timeout time.Duration
	last    atomic.Int64 // nanoseconds since start
}

func (t *idleTracker) touch() { t.last.Store(int64(time.Since(t.start))) }

// deadline returns when the tunnel times out, unless it carries more data.
func (t *idleTracker) deadline() time.Time {
	return t.start.Add(time.Duration(t.last.Load()) + t.timeout)
}

// pipe copies from one side of duplex to dst until it hits EOF or an error, or both directions have been idle for
// too long. It reads that side by calling read, and returns the number of bytes sent.
func pipe(duplex *sock.Duplex, from int, dst net.Conn, read func(deadline time.Time) (batch, error), tracker *idleTracker) (total int64) {
	for {
		b, err := read(tracker.deadline())
		if b.n > 0 {
			tracker.touch()
			_ = dst.SetWriteDeadline(tracker.deadline())
			if err := b.writeTo(dst); err != nil {
				if errors.Is(err, os.ErrDeadlineExceeded) {
					duplex.Abort()
				}
				duplex.Stopped(from, nil, err)
				return total
			}
			tracker.touch()
			total += int64(b.n)
		}

		switch {
		case err == nil:
			continue
		case err == io.EOF:
			err = nil
		case !errors.Is(err, os.ErrDeadlineExceeded):
		case time.Now().Before(tracker.deadline()): // the other direction is active
			continue
		default:
			err = net.ErrClosed // an idle tunnel has not failed
		}
		duplex.Stopped(from, err, nil)
		return total
	}
}
