package httpserver_test

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/test/fuzzing"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
	"golang.org/x/sys/unix"
)

// At the connection limit, a new connection evicts the longest-idle one. A connection that never
// completes a request counts as idle.
func TestIdleConnectionsAreEvictedAtLimit(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.Conns = 5 // at most 4 per address
	s := startServer(t, l)

	used, silent, idle, slow := s.dial(t), s.dial(t), s.dial(t), s.dial(t)
	idle.send(quickGet)
	idle.wantBodies("quick")
	slow.send("GET /slow HTTP/1.1\r\nHost: ")

	for i := range 20 {
		_, _ = io.WriteString(slow.TCPConn, "x") // fails once the connection has been evicted
		used.send(quickGet)
		used.wantBodies("quick")
		another := s.dialFrom(t, byte(2+i))
		another.send(echoGet)
		another.wantBodies("served /slow ")
	}

	for name, c := range map[string]*client{"silent": silent, "idle": idle, "slow": slow} {
		if _, err := io.Copy(io.Discard, c.in); err != nil && !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("%s connection was not evicted: %v", name, err)
		}
	}
	s.wantOpen(l.Conns)
}

func (s *testServer) wantOpen(n int) {
	s.t.Helper()
	harness.Eventually(s.t, fmt.Sprintf("%d connections", n), func() error {
		if got := s.Stats().Open; got != n {
			return fmt.Errorf("%d connections are open", got)
		}
		return nil
	})
}

// If every connection has a request in flight, new connections are refused.
func TestBusyConnectionsAreNotEvicted(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.Conns = 2
	s := startServer(t, l)

	one, other := s.dial(t), s.dial(t)
	one.send(waitGet)
	<-s.blocked
	other.send(waitGet)
	<-s.blocked

	got := s.dial(t).readAll()
	wantPrefix(t, "response on the third connection", got, "HTTP/1.1 503")
	wantContains(t, "response on the third connection", got, `"too_many_connections"`)

	s.release <- "at last"
	s.release <- "at last"
	one.wantBodies("at last")
	other.wantBodies("at last")
}

// A connection is counted until it closes, even if the client disconnects while a response is
// pending.
func TestConnectionsAreCountedUntilTheyClose(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.Conns = 3
	s := startServer(t, l)

	for range 5 {
		var clients []*client
		for _, request := range []string{waitGet, waitGet, echoGet} {
			c := s.dial(t)
			c.send(request)
			clients = append(clients, c)
		}
		clients[2].wantBodies("served /slow ")
		<-s.blocked
		<-s.blocked
		s.wantOpen(3)

		for _, c := range clients {
			_ = c.Close()
		}
		s.release <- "too late"
		s.release <- "too late"
		s.wantOpen(0)
	}
}

// Active connections stay open, idle ones are closed, and incomplete requests hit the header
// timeout.
func TestIdleAndHeaderTimeoutsAreEnforced(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.IdleTimeout, l.HeaderTimeout = 6*time.Second, 3*time.Second
	s := startServer(t, l)

	used, unused, slow, occasional := s.dial(t), s.dial(t), s.dial(t), s.dial(t)
	slow.send(quickGet[:5])

	tick := time.NewTicker(l.IdleTimeout / 6)
	defer tick.Stop()
	for i := range 7 { // seven seconds, longer than the idle timeout
		used.send(quickGet)
		used.wantBodies("quick")
		if i%4 == 0 {
			occasional.send(quickGet)
			occasional.wantBodies("quick")
		}
		<-tick.C
	}

	unused.wantEOF()
	slow.wantStatus("incomplete request", fasthttp.StatusRequestTimeout)
	used.send(quickGet)
	used.wantBodies("quick")
}

// A client that doesn't read its response in time is disconnected, even if it keeps sending.
func TestWriteTimeoutDisconnectsStalledClient(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.WriteTimeout = 300 * time.Millisecond
	s := startServer(t, l, func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) { respond(x, string(bigBody)) }
	})

	for _, request := range []string{bigGet, echoGet} {
		c := s.dial(t)
		c.send(request)

		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		closed := false
		for i := 0; i < 500 && !closed; i++ {
			<-tick.C
			_, err := io.WriteString(c.TCPConn, "G")
			closed = err != nil
		}
		if !closed {
			t.Errorf("%q: connection is still open after the write timeout", request)
		}
	}
}

func TestBusyClientDoesNotStarveOthers(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	flooder, quiet := s.dial(t), s.dial(t)

	var wg sync.WaitGroup
	wg.Go(func() {
		for batch := []byte(repeat(quickGet, 4000)); ; {
			if _, err := flooder.Write(batch); err != nil {
				return // the server has closed the connection
			}
		}
	})
	wg.Go(func() { _, _ = io.Copy(io.Discard, flooder.in) })

	for range 50 {
		quiet.send(quickGet)
		quiet.wantBodies("quick")
	}

	if err := s.Close(); err != nil {
		t.Error(err)
	}
	wg.Wait()
}

// Large bodies share one memory limit across all clients. Small requests are still served when it
// is reached.
func TestLargeUploadIsRejectedAtMemoryLimit(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.MemoryBytes = 4 << 20 // at most 3 MiB per client
	l.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	s := startServer(t, l)
	body := repeat("x", 1<<20)
	put := fmt.Sprintf("%s%d\r\n\r\n%s", putHead, len(body), body)

	var slow []*client
	for range 3 {
		c := s.dial(t)
		c.send(put[:len(put)-1])
		slow = append(slow, c)
	}
	harness.Eventually(t, "the memory to be in use", func() error {
		if n := s.Stats().Memory; n < 3*(1<<20-64<<10) {
			return fmt.Errorf("%d bytes are reserved", n)
		}
		return nil
	})

	c := s.dial(t)
	c.send(put)
	rejection := c.wantStatus("upload over the memory limit", fasthttp.StatusServiceUnavailable)
	wantContains(t, "error body", rejection, `"overloaded"`)

	c = s.dial(t)
	c.send(putAbc)
	c.wantBodies("served /put abc")
	c = s.dial(t)
	c.send(strings.Replace(put, "Host", "X-Forwarded-For: 10.0.0.2\r\nHost", 1)) // another client has its own share
	c.wantBodies("served /put " + body)

	for _, c := range slow {
		c.send("x")
		c.wantBodies("served /put " + body)
	}
	harness.Eventually(t, "the memory to be free", func() error {
		if n := s.Stats().Memory; n != 0 {
			return fmt.Errorf("%d bytes are reserved", n)
		}
		return nil
	})
}

// Clients can't exhaust memory by opening many connections and then stalling their uploads or not
// reading their responses.
func TestStalledConnectionsCannotExhaustMemory(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.MemoryBytes = 3 * bigBytes
	l.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	s := startServer(t, l)

	for range 10 {
		s.dial(t).send(bigGet)
	}
	harness.Eventually(t, "connections to be closed", func() error {
		if st := s.Stats(); st.Open == 10 || st.Memory > int64(l.MemoryBytes) {
			return fmt.Errorf("%d connections hold %d bytes, want at most 9 connections and %d bytes", st.Open, st.Memory, l.MemoryBytes)
		}
		return nil
	})

	refused := make(chan int, 400)
	for range cap(refused) {
		c := s.dial(t)
		c.send(putHead + "60000\r\n\r\n" + repeat("x", 59999))
		go func() {
			if a, err := fuzzing.ReadResponse(c.in, "PUT"); err == nil {
				refused <- a.Status
			}
		}()
	}
	if status := <-refused; status != fasthttp.StatusServiceUnavailable {
		t.Errorf("upload over the memory limit: status = %d, want 503", status)
	}

	other := s.dial(t)
	other.send(strings.Replace(putHead, "Host", "X-Forwarded-For: 10.0.0.2\r\nHost", 1) + "60000\r\n\r\n" + repeat("x", 59999))
	for range 20 { // give the server time to account for the incomplete request
		c := s.dial(t)
		c.send(quickGet)
		c.wantBodies("quick")
	}
	other.send("x")
	other.wantBodies("served /put " + repeat("x", 60000))

	_ = s.Close()
	harness.Eventually(t, "all memory to be released", func() error {
		if st := s.Stats(); st.Open+int(st.Memory) > 0 {
			return fmt.Errorf("%d connections still hold %d bytes", st.Open, st.Memory)
		}
		return nil
	})
}
