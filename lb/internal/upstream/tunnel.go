package upstream

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/lb/internal/pool"
)

// tunnel forwards a 101 response and then copies data in both directions until both sides have
// closed, the tunnel has been idle for IdleTimeout or the backend appears to be dead.
func (t *Trip) tunnel(done RelayFunc) {
	backend := t.order.Backend
	backend.InFlight.Add(1)
	t.conn.Supervisor = tunnelSupervisor{t}

	serve := func(client *httpserver.Tunnel) {
		t.relayed = relay(client, t.conn, t.req.IdleTimeout)
	}
	t.req.Client.Tunnel(serve, func() {
		backend.InFlight.Add(-1)
		done(t.relayed, nil)
	})
}

// A tunnelSupervisor is the pool.Supervisor for a tunnel's backend connection.
type tunnelSupervisor struct{ t *Trip }

// NextTimeout implements pool.Supervisor.
func (s tunnelSupervisor) NextTimeout(idle time.Duration) (time.Duration, error) {
	remaining := s.t.req.IdleTimeout - idle
	switch {
	case s.t.streamStranded(idle):
		return 0, ErrStranded
	case remaining <= 0:
		return 0, os.ErrDeadlineExceeded
	}

	// There can be thousands of idle tunnels, so check on them rarely.
	nextCheck := max(s.t.req.StrandedTimeout-idle, s.t.req.StrandedTimeout/4)
	return min(remaining, nextCheck), nil
}

type halfCloser interface {
	net.Conn
	CloseWrite() error
}

// idleTracker records when a tunnel last carried data in either direction.
type idleTracker struct {
	start time.Time
	last  atomic.Int64 // nanoseconds since start
}

func (t *idleTracker) touch() { t.last.Store(int64(time.Since(t.start))) }

func (t *idleTracker) idle() time.Duration { return time.Since(t.start) - time.Duration(t.last.Load()) }

// relay copies data in both directions and returns the number of bytes sent to the client.
func relay(client halfCloser, backend *pool.Conn, idleTimeout time.Duration) int64 {
	tracker := idleTracker{start: time.Now()}
	var wg sync.WaitGroup
	wg.Go(func() { pipe(backend, client, client, idleTimeout, &tracker) })
	n := pipe(client, backend, backend.Reader, idleTimeout, &tracker)
	wg.Wait()
	return n
}

// pipe copies from src to dst until it hits EOF or an error, or both directions have been idle for
// idleTimeout. It reads src through reader, which may already have data buffered.
func pipe(dst, src halfCloser, reader io.Reader, idleTimeout time.Duration, tracker *idleTracker) (total int64) {
	buf := make([]byte, 16<<10)
	for {
		_ = src.SetReadDeadline(time.Now().Add(idleTimeout)) // Read will report any error
		n, err := reader.Read(buf)
		if n > 0 {
			tracker.touch()
			_ = dst.SetWriteDeadline(time.Now().Add(idleTimeout))
			if _, err := dst.Write(buf[:n]); err != nil {
				break
			}
			total += int64(n)
		}

		if err == io.EOF {
			_ = dst.CloseWrite()
			return total
		}
		reverseActive := errors.Is(err, os.ErrDeadlineExceeded) && tracker.idle() < idleTimeout
		if err != nil && !reverseActive {
			break
		}
	}

	_ = dst.Close() // unblock the other direction
	_ = src.Close()
	return total
}
