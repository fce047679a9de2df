package benchmark

import (
	"fmt"
	"runtime"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A Stream describes a closed-loop HTTP load. It keeps a fixed number of requests in flight by
// sending a new one after each response.
type Stream struct {
	Servers     []string // HOST:PORT addresses, assigned to connections round robin
	Connections int
	InFlight    int // total requests in flight; pipelined if more than Connections (RFC 9112, section 9.3.2)
	MinBody     int // minimum size of a valid response body, in bytes

	// Next appends a complete request for the given server to out.
	Next func(server string, out []byte) []byte
}

// A Generator sends a Stream's requests. It drives all of its connections from one thread, to leave
// as much CPU as possible for servers on the same machine.
type Generator struct {
	Stream
	conns []*conn
	poll  poller

	out       []byte
	sent      [][]time.Time // send times of the in-flight requests, per connection
	inFlight  int           // total across all connections
	latencies []time.Duration
}

// Open connects to the servers. The caller must close the returned Generator.
func (s Stream) Open() (*Generator, error) {
	g := &Generator{Stream: s, sent: make([][]time.Time, s.Connections)}
	if err := g.poll.open(s.Connections); err != nil {
		return nil, err
	}

	for i := range s.Connections {
		c, err := g.poll.dial(g.server(i), i)
		if err != nil {
			g.Close()
			return nil, err
		}
		g.conns = append(g.conns, c)
	}
	return g, nil
}

// Once calls Generator.Once on a temporary set of connections.
func (s Stream) Once() error {
	g, err := s.Open()
	if err != nil {
		return err
	}
	defer g.Close()
	return g.Once()
}

func (g *Generator) server(conn int) string { return g.Servers[conn%len(g.Servers)] }

// Close closes the connections.
func (g *Generator) Close() {
	for _, c := range g.conns {
		c.close()
	}
	g.poll.close()
}

// Once sends a single batch of InFlight requests and waits for the responses.
func (g *Generator) Once() error {
	_, err := g.Run(Span{}) // the zero Span has already expired
	return err
}

// Run implements Load. Once s expires, it waits for outstanding requests before returning.
func (g *Generator) Run(s Span) (latencies []time.Duration, err error) {
	done := make(chan struct{})
	// The goroutine never unlocks its thread, so the thread is terminated when it returns.
	go func() {
		defer close(done)
		runtime.LockOSThread()
		err = g.loop(s)
	}()
	<-done
	return g.latencies, err
}

func (g *Generator) loop(s Span) error {
	g.latencies = g.latencies[:0]
	for i := range g.conns {
		n := g.InFlight / g.Connections
		if i < g.InFlight%g.Connections {
			n++
		}
		g.sent[i] = g.sent[i][:0]
		if err := g.send(i, n, time.Now()); err != nil {
			return err
		}
	}

	for lastEvent := time.Now(); g.inFlight > 0; {
		ready, err := g.poll.wait(time.Second)
		if err != nil {
			return err
		}
		if now := time.Now(); len(ready) > 0 {
			lastEvent = now
		} else if now.Sub(lastEvent) > harness.WaitTimeout {
			return fmt.Errorf("%d requests have had no response for %v", g.inFlight, harness.WaitTimeout)
		}

		for _, e := range ready {
			if err := g.handleEvent(e, s); err != nil {
				return err
			}
		}
	}
	return nil
}

// send sends n requests with one system call.
func (g *Generator) send(conn, n int, now time.Time) error {
	g.out = append(g.out[:0], g.conns[conn].unsent...)
	for range n {
		g.out = g.Next(g.server(conn), g.out)
		g.sent[conn] = append(g.sent[conn], now)
	}
	g.inFlight += n
	return g.write(conn, g.out)
}

// write sends as much of out as the kernel accepts. The rest is sent when the socket becomes
// writable again.
func (g *Generator) write(conn int, out []byte) error {
	c := g.conns[conn]
	watched := len(c.unsent) > 0
	if err := c.send(out); err != nil {
		return err
	}

	if watch := len(c.unsent) > 0; watch != watched {
		return g.poll.watchWrites(c, conn, watch)
	}
	return nil
}

func (g *Generator) handleEvent(e pollEvent, s Span) error {
	conn := int(e.Fd)
	if e.Events&pollWritable != 0 {
		if err := g.write(conn, g.conns[conn].unsent); err != nil {
			return err
		}
	}

	if e.Events&^pollWritable == 0 {
		return nil
	}
	return g.receive(conn, s)
}

// receive reads from a connection, and sends another request for each complete response.
func (g *Generator) receive(conn int, s Span) error {
	c := g.conns[conn]
	rest, err := c.receive(g.poll.buf)
	now, answered := time.Now(), 0

	for err == nil && len(rest) > 0 {
		var complete bool
		if complete, rest, err = c.consume(rest, g.MinBody); !complete || err != nil {
			break
		}
		if answered == len(g.sent[conn]) {
			return errUnsolicited
		}

		if s.Contains(now) {
			g.latencies = append(g.latencies, now.Sub(g.sent[conn][answered]))
		}
		answered++
	}
	if err != nil || answered == 0 {
		return err
	}

	g.sent[conn] = append(g.sent[conn][:0], g.sent[conn][answered:]...)
	g.inFlight -= answered
	if s.Expired(now) {
		return nil
	}
	return g.send(conn, answered, now)
}
