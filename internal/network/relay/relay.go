package relay

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"
)

// While a node is down, its relay checks its port again after minPause, and doubles the pause up to
// maxPause.
const minPause, maxPause = 5 * time.Millisecond, 50 * time.Millisecond

// relay listens on the address that others know for a port of a node, and forwards their
// connections to the port itself. While the port of the node refuses connections, the relay refuses
// them too. Otherwise a dead node would look alive.
type relay struct {
	net *Network
	// caller is the end that opens connections; "" at a Raft port, where the first message of a
	// connection names the calling node.
	caller string
	addr   string // where the relay listens

	ctx context.Context // ends when the relay is closed
	end context.CancelFunc
	wg  sync.WaitGroup

	mu    sync.Mutex
	to    destination
	ln    net.Listener
	flows map[*flow]struct{}
}

// flow is a connection that is being forwarded.
type flow struct {
	caller string
	end    context.CancelCauseFunc // resets the connection, or closes it if the cause is io.EOF
}

// destination is where a relay forwards connections.
type destination struct {
	node   string // name of the node
	target string // address of the node's port; "" refuses connections
}

// Add adds a relay that listens on addr and forwards connections to target, which is a port of
// node. caller names the other end of the links, for example Clients or Probers. For a Raft port,
// caller may be empty, since the first message of each connection names the calling node.
func (n *Network) Add(node, caller, addr, target string) {
	ctx, end := context.WithCancel(context.Background())
	r := &relay{
		net:    n,
		to:     destination{node, target},
		caller: caller,
		addr:   addr,
		ctx:    ctx,
		end:    end,
		flows:  map[*flow]struct{}{},
	}
	n.mu.Lock()
	n.relays = append(slices.Clip(n.relays), r)
	n.mu.Unlock()
	r.wg.Go(r.run)
}

// destination returns where the relay forwards connections now.
func (r *relay) destination() destination {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.to
}

// run listens as long as the node does, until the relay is closed.
func (r *relay) run() {
	for r.awaitNode() {
		ln, err := net.Listen("tcp", r.addr)
		if err != nil { // another program uses the port at the moment
			continue
		}
		r.mu.Lock()
		r.ln = ln
		if r.ctx.Err() != nil || r.to.target == "" {
			ln.Close() // then Accept fails
		}
		r.mu.Unlock()
		for {
			c, err := ln.Accept()
			if err != nil {
				break
			}
			r.wg.Go(func() { r.carry(c) })
		}
		ln.Close()
	}
}

// awaitNode waits until the port of the node accepts connections. It returns false when the relay
// is closed.
func (r *relay) awaitNode() bool {
	for wait := minPause; ; wait = min(2*wait, maxPause) {
		select {
		case <-r.ctx.Done():
			return false
		case <-time.After(wait):
		}
		if c, err := net.Dial("tcp", r.destination().target); err == nil {
			c.Close()
			return true
		}
	}
}

// nodeDied reports whether the node is dead, after one of its connections has ended. When a process
// dies, the kernel closes its connections before its listening ports. A new connection in between
// is accepted and then reset. On a busy machine, this takes longer than one check, so the check is
// repeated for a node that has been killed.
func (r *relay) nodeDied() bool {
	for {
		to := r.destination()
		c, err := net.Dial("tcp", to.target)
		if err != nil {
			return true
		}
		err = c.SetReadDeadline(time.Now().Add(minPause))
		if err == nil {
			_, err = c.Read(make([]byte, 1))
		}
		c.Close()
		looksAlive := errors.Is(err, os.ErrDeadlineExceeded) && !r.net.isDying(to.node)
		if err == nil || looksAlive {
			return false
		}
	}
}

// shut stops listening and resets all connections.
func (r *relay) shut() {
	r.mu.Lock()
	if r.ln != nil {
		r.ln.Close()
	}
	r.mu.Unlock()
	r.drop("")
}

// drop resets the connections through the relay that come from the node or lead to it, or all if
// node is empty.
func (r *relay) drop(node string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for f := range r.flows {
		if node == "" || node == r.to.node || node == f.caller {
			f.end(errLost)
		}
	}
}

func (r *relay) close() {
	r.end()
	r.shut()
	r.wg.Wait()
}

// closeAfter closes a connection when ctx is done. Unless the cause is io.EOF, closeAfter sends RST
// instead of FIN.
func closeAfter(ctx context.Context, c net.Conn) {
	context.AfterFunc(ctx, func() {
		if t, ok := c.(*net.TCPConn); ok && context.Cause(ctx) != io.EOF {
			_ = t.SetLinger(0) // fails only if the connection is already closed
		}
		c.Close()
	})
}

// carry forwards a connection in both directions until one side closes it.
func (r *relay) carry(c net.Conn) {
	ctx, end := context.WithCancelCause(r.ctx)
	defer end(io.EOF)
	closeAfter(ctx, c)
	caller := r.caller
	in := bufio.NewReaderSize(c, bufferSize)
	if caller == "" {
		var err error
		caller, err = r.net.ReadCaller(in)
		if err != nil {
			return
		}
	}
	to := r.destination()
	upstream, err := net.Dial("tcp", to.target)
	if err != nil {
		r.shut()
		end(err)
		return
	}
	closeAfter(ctx, upstream)
	f := &flow{caller, end}
	r.mu.Lock()
	r.flows[f] = struct{}{}
	r.mu.Unlock()
	r.wg.Go(func() {
		err := r.pump(ctx, c, upstream, Link{to.node, caller})
		if r.nodeDied() {
			r.shut() // before closing the connection: a caller that then checks the port must find it closed
		}
		end(err)
	})
	err = r.pump(ctx, upstream, in, Link{caller, to.node}, Link{Dialled(caller), to.node})
	end(err)
	r.mu.Lock()
	delete(r.flows, f)
	r.mu.Unlock()
}

// pump copies data over the links until the source closes its connection. Once the links have
// forwarded this too, pump returns io.EOF.
func (r *relay) pump(ctx context.Context, dst io.Writer, src io.Reader, links ...Link) error {
	buf := make([]byte, bufferSize)
	for {
		n, readErr := src.Read(buf)
		for _, l := range links {
			if err := r.net.pass(ctx, l); err != nil {
				return err
			}
		}
		if _, err := dst.Write(buf[:n]); err != nil {
			return err
		}
		if readErr != nil {
			return readErr
		}
	}
}

// bufferSize is also the maximum size of the first message of a connection to a Raft port. Real
// ones have a few hundred bytes.
const bufferSize = 32 << 10

// readCaller returns the name of the calling node from the first message of a connection to a Raft
// port (node/internal/consensus/internal/peer), which stays in the buffer. The message is one byte for the
// purpose of the connection, four bytes for the length, and JSON.
func readCaller(in *bufio.Reader) (name string, err error) {
	const head = 1 + 4
	message, err := in.Peek(head)
	if err == nil {
		message, err = in.Peek(head + int(binary.BigEndian.Uint32(message[1:])))
	}
	if err != nil {
		return "", err
	}
	var hello struct{ From string }
	err = json.Unmarshal(message[head:], &hello)
	return hello.From, err
}
