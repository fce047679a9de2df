package stream

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/lb/internal/routing"
	"golang.org/x/sys/unix"
)

// link is the connection of a client together with its connection to a backend.
type link struct {
	backend         *routing.Backend
	toReplica       bool
	client, server  *net.TCPConn
	began           time.Time
	isGreeted       atomic.Bool // greet has succeeded
	backendSentLast atomic.Bool // the last data came from the backend

	isReleased bool // the backend sends nothing more; the Server's lock protects the field

	once               sync.Once
	reason             string // the first reason for the end
	endedAfterResponse bool   // the last data before the end came from the backend
}

// isOld reports whether the connection is older than a second. Only the end of such a connection
// may mean that the backend is stopping: younger ones may be failed logins.
func (l *link) isOld() bool { return time.Since(l.began) > time.Second }

// note keeps the first reason for the end.
func (l *link) note(why string) {
	l.once.Do(func() {
		l.reason = why
		l.endedAfterResponse = l.backendSentLast.Load()
		if why == ByBackend && l.isOld() {
			l.backend.Ended.Store(new(time.Now())) // with the monotonic clock, which is never set back
		}
	})
}

// end closes both connections. Before greet has succeeded, it closes only that to the backend,
// since the client can get another backend.
func (l *link) end(why string) {
	l.note(why)
	_ = l.server.Close()
	if l.isGreeted.Load() {
		_ = l.client.Close()
	}
}

// remove forgets a link that has ended.
func (s *Server) remove(l *link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.links[l]() // stops waiting for the end of s.ctx
	delete(s.links, l)
}

// release frees the place of a link at its backend, which sends nothing more. If it was the last
// old one, the backend may be shutting down. New connections then wait until a health check has
// probably shown that. They wait longer if the backend closed one of the connections, since not
// every health port reports a shutdown. Clients may have closed the others after an error message;
// otherwise, the last message of a client says that it leaves.
func (s *Server) release(l *link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l.isReleased = true
	l.backend.Streams.Add(-1)
	l.backend.Outlier.NoteResult(l.reason == ByBackend && !l.isOld())
	mayFollowError := !l.toReplica && l.endedAfterResponse
	suggestsShutdown := l.reason == ByBackend || mayFollowError
	if !l.isOld() || !suggestsShutdown {
		return
	}
	for other := range s.links {
		if other.backend == l.backend && other.isOld() && !other.isReleased {
			return
		}
	}
	rest := pause
	if ended := l.backend.Ended.Load(); ended != nil && time.Since(*ended) < time.Second {
		rest = time.Second / 2
	}
	s.resting[l.backend] = time.Now().Add(rest)
	s.registry.CheckNow(l.backend)
}

// greet waits for the first byte of the backend. If the backend closes the connection instead, or
// is no longer the primary, greet returns an error, and the client can get another backend: it has
// sent nothing, or only the first message of PostgreSQL's protocol, which has no effect without a
// response. If the client begins in another way, greet returns immediately. If the backend has just
// closed an old connection, greet waits a moment before that: a process that crashes closes its
// connections first, and its port last.
func (l *link) greet() error {
	var first [startupBytes]byte
	sent := 0
	var client sync.WaitGroup
	client.Go(func() {
		n, err := peek(l.client, first[:])
		if isStartup(first[:n]) {
			sent, _ = l.server.Write(first[:n])
		} else if !errors.Is(err, os.ErrDeadlineExceeded) {
			until := time.Now()
			if ended := l.backend.Ended.Load(); ended != nil {
				until = ended.Add(pause)
			}
			_ = l.server.SetReadDeadline(until)
		}
	})
	_, err := peek(l.server, make([]byte, 1))
	_ = l.client.SetReadDeadline(time.Now()) // ends the goroutine's peek
	client.Wait()
	_ = l.client.SetReadDeadline(time.Time{})
	_ = l.server.SetReadDeadline(time.Time{})
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	l.isGreeted.Store(true)
	_, err = io.ReadFull(l.client, first[:sent]) // these bytes were only peeked
	return err
}

// startupBytes is the length of the longest message that isStartup gets.
const startupBytes = 1 << 10

// isStartup reports whether p is the first message of a PostgreSQL client: its length, and version
// 3.x of the protocol or a request for encryption. A request to cancel a query (0x04d2162e) is
// none, because it gets no response.
func isStartup(p []byte) bool {
	if len(p) < 8 || int(binary.BigEndian.Uint32(p)) != len(p) {
		return false
	}
	isVersion3 := p[4] == 0 && p[5] == 3
	asksForEncryption := p[4] == 4 && p[5] == 0xd2 && p[7] != 0x2e
	return isVersion3 || asksForEncryption
}

// hasLeft reports whether a client that waits for a backend needs none any more. A client that has
// sent data and closed its sending half may still wait for the response.
func hasLeft(client *net.TCPConn) bool {
	if !sock.IsClosed(client) {
		return false
	}
	first := make([]byte, startupBytes)
	n, _ := peek(client, first)
	return n == 0 || isStartup(first[:n])
}

// peek waits for data, and returns it without removing it from the connection.
func peek(c *net.TCPConn, p []byte) (n int, err error) {
	raw, _ := c.SyscallConn() // fails only for a nil connection
	errClosed := raw.Read(func(fd uintptr) bool {
		n, _, err = unix.Recvfrom(int(fd), p, unix.MSG_PEEK|unix.MSG_DONTWAIT) // descriptors are small
		return err != unix.EAGAIN
	})
	if n == 0 && err == nil {
		err = io.EOF
	}
	return max(n, 0), cmp.Or(errClosed, err)
}

// join forwards bytes in both directions until both have ended, and returns the reason.
func (s *Server) join(l *link) string {
	var requests sync.WaitGroup
	requests.Go(func() { l.forward(l.server, l.client, ByClient) })
	l.forward(l.client, l.server, ByBackend)
	s.release(l)
	requests.Wait()
	l.end(ByBackend)
	s.remove(l)
	return l.reason
}

// forward copies bytes until a connection closes. If only the sender has closed its sending half, the
// receiver is told the same. Small messages cost a third less CPU with a buffer than with
// splice(2), which io.Copy would use.
func (l *link) forward(to, from *net.TCPConn, why string) {
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, sender{l, from}, make([]byte, 16<<10))
	l.note(why)
	if err == nil {
		err = to.CloseWrite()
	}
	if err != nil {
		l.end(why)
	}
}

// sender reads from one side of a link, and notes which side has sent the last data.
type sender struct {
	link *link
	from *net.TCPConn
}

// Read implements io.Reader.
func (s sender) Read(p []byte) (int, error) {
	n, err := s.from.Read(p)
	if n > 0 {
		s.link.backendSentLast.Store(s.from == s.link.server)
	}
	return n, err
}
