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
type OpenStream struct {
	Stream
	conns []*conn
	poll  poller

	out      []byte
	sent     [][]time.Time // send times of the in-flight requests, per connection
	inFlight int           // total across all connections
	took     []time.Duration
}

// Open connects to the servers. The caller must close the returned Generator.
func (s Stream) Open() (*OpenStream, error) {
	o := &OpenStream{Stream: s, sent: make([][]time.Time, s.Connections)}
	if err := o.poll.open(s.Connections); err != nil {
		return nil, err
	}

	for i := range s.Connections {
		c, err := o.poll.dial(o.server(i), i)
		if err != nil {
			o.Close()
			return nil, err
		}
		o.conns = append(o.conns, c)
	}
	return o, nil
}

// Once calls Generator.Once on a temporary set of connections.
func (s Stream) Once() error {
	o, err := s.Open()
	if err != nil {
		return err
	}
	defer o.Close()
	return o.Once()
}

func (o *OpenStream) server(conn int) string { return o.Servers[conn%len(o.Servers)] }

// Close closes the connections.
func (o *OpenStream) Close() {
	for _, c := range o.conns {
		c.close()
	}
	o.poll.close()
}

// Once sends a single batch of InFlight requests and waits for the responses.
func (o *OpenStream) Once() error {
	_, err := o.Run(Span{}) // the zero Span has already expired
	return err
}

// Run implements Load. Once s expires, it waits for outstanding requests before returning.
func (o *OpenStream) Run(s Span) (took []time.Duration, err error) {
	done := make(chan struct{})
	// The goroutine never unlocks its thread, so the thread is terminated when it returns.
	go func() {
		defer close(done)
		runtime.LockOSThread()
		err = o.loop(s)
	}()
	<-done
	return o.took, err
}

func (o *OpenStream) loop(s Span) error {
	o.took = o.took[:0]
	for i := range o.conns {
		n := o.InFlight / o.Connections
		if i < o.InFlight%o.Connections {
			n++
		}
		o.sent[i] = o.sent[i][:0]
		if err := o.send(i, n, time.Now()); err != nil {
			return err
		}
	}

	for last := time.Now(); o.inFlight > 0; {
		ready, err := o.poll.wait(time.Second)
		if err != nil {
			return err
		}
		if now := time.Now(); len(ready) > 0 {
			last = now
		} else if now.Sub(last) > harness.Patience {
			return fmt.Errorf("%d requests have had no response for %v", o.inFlight, harness.Patience)
		}

		for _, e := range ready {
			if err := o.serve(e, s); err != nil {
				return err
			}
		}
	}
	return nil
}

// send sends n requests with one system call.
func (o *OpenStream) send(conn, n int, now time.Time) error {
	o.out = append(o.out[:0], o.conns[conn].unsent...)
	for range n {
		o.out = o.Next(o.server(conn), o.out)
		o.sent[conn] = append(o.sent[conn], now)
	}
	o.inFlight += n
	return o.push(conn, o.out)
}

// write sends as much of out as the kernel accepts. The rest is sent when the socket becomes
// writable again.
func (o *OpenStream) push(conn int, out []byte) error {
	c := o.conns[conn]
	watched := len(c.unsent) > 0
	if err := c.send(out); err != nil {
		return err
	}

	if watch := len(c.unsent) > 0; watch != watched {
		return o.poll.watchWrites(c, conn, watch)
	}
	return nil
}

func (o *OpenStream) serve(e pollEvent, s Span) error {
	conn := int(e.Fd)
	if e.Events&pollWritable != 0 {
		if err := o.push(conn, o.conns[conn].unsent); err != nil {
			return err
		}
	}

	if e.Events&^pollWritable == 0 {
		return nil
	}
	return o.receive(conn, s)
}

// receive reads from a connection, and sends another request for each complete response.
func (o *OpenStream) receive(conn int, s Span) error {
	c := o.conns[conn]
	rest, err := c.receive(o.poll.buf)
	now, answered := time.Now(), 0

	for err == nil && len(rest) > 0 {
		var complete bool
		if complete, rest, err = c.take(rest, o.MinBody); !complete || err != nil {
			break
		}
		if answered == len(o.sent[conn]) {
			return errUnexpected
		}

		if s.Counts(now) {
			o.took = append(o.took, now.Sub(o.sent[conn][answered]))
		}
		answered++
	}
	if err != nil || answered == 0 {
		return err
	}

	o.sent[conn] = append(o.sent[conn][:0], o.sent[conn][answered:]...)
	o.inFlight -= answered
	if s.Over(now) {
		return nil
	}
	return o.send(conn, answered, now)
}
