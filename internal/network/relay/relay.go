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

// While a node is down, its relay probes it with exponential backoff between these bounds.
const minProbeDelay, maxProbeDelay = 5 * time.Millisecond, 50 * time.Millisecond

// A relay listens on a node's advertised address and forwards connections to the real port. It
// refuses connections whenever the real port does, so that a dead node does not look alive.
type relay struct {
	net *Network
	// caller is the endpoint that dials this relay. It is empty for a Raft port, where each
	// connection's first message identifies the caller.
	caller string
	addr   string // listen address

	ctx    context.Context // cancelled when the relay is closed
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu    sync.Mutex
	to    destination
	ln    net.Listener
	flows map[*flow]struct{}
}

// flow is a connection that is being forwarded.
type flow struct {
	caller string
	cancel context.CancelCauseFunc // resets the connection, or closes it if the cause is io.EOF
}

// destination is where a relay forwards connections.
type destination struct {
	node   string
	target string // address to dial; if empty, connections are refused
}

// Add starts a relay that listens on addr and forwards connections to target, one of node's ports.
// caller is the endpoint that dials it, such as Clients or Probers. It may be empty for a Raft
// port, where each connection's first message identifies the calling node.
func (n *Network) Add(node, caller, addr, target string) {
	ctx, cancel := context.WithCancel(context.Background())
	r := &relay{
		net:    n,
		to:     destination{node, target},
		caller: caller,
		addr:   addr,
		ctx:    ctx,
		cancel: cancel,
		flows:  map[*flow]struct{}{},
	}

	n.mu.Lock()
	n.relays = append(slices.Clip(n.relays), r)
	n.mu.Unlock()
	r.wg.Go(r.run)
}

// destination returns the relay's current destination.
func (r *relay) destination() destination {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.to
}

// run accepts connections whenever the node is up, until the relay is closed.
func (r *relay) run() {
	for r.waitForNode() {
		ln, err := net.Listen("tcp", r.addr)
		if err != nil { // another process is temporarily using the port
			continue
		}

		r.mu.Lock()
		r.ln = ln
		if r.ctx.Err() != nil || r.to.target == "" {
			ln.Close() // make Accept fail below
		}
		r.mu.Unlock()

		for {
			c, err := ln.Accept()
			if err != nil {
				break
			}
			r.wg.Go(func() { r.forward(c) })
		}
		ln.Close()
	}
}

// waitForNode blocks until the node accepts connections. It returns false if the relay is closed
// first.
func (r *relay) waitForNode() bool {
	for wait := minProbeDelay; ; wait = min(2*wait, maxProbeDelay) {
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

// nodeDied is called after a connection to the node closes and reports whether the node is dead.
// The kernel closes a dying process's connections before its listeners, so a probe sent in between
// is accepted and then reset. On a busy machine that window can outlast a probe, so we keep probing
// a node that is known to have been killed.
func (r *relay) nodeDied() bool {
	for {
		to := r.destination()
		c, err := net.Dial("tcp", to.target)
		if err != nil {
			return true
		}
		err = readOneByte(c, minProbeDelay)
		c.Close()

		looksAlive := errors.Is(err, os.ErrDeadlineExceeded) && !r.net.isDying(to.node)
		if err == nil || looksAlive {
			return false
		}
	}
}

// readOneByte waits up to timeout for a byte from c and discards it.
func readOneByte(c net.Conn, timeout time.Duration) error {
	if err := c.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	_, err := c.Read(make([]byte, 1))
	return err
}

// portClosed is called when the node has stopped listening. Unless the node was killed, its
// connections stay open, because it may still be responding on them as it shuts down.
func (r *relay) portClosed() {
	r.closeListener()
	if r.net.isDying(r.destination().node) {
		r.resetConns("")
	}
}

// disconnect closes the listener and resets all connections.
func (r *relay) disconnect() {
	r.closeListener()
	r.resetConns("")
}

func (r *relay) closeListener() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ln != nil {
		r.ln.Close()
	}
}

// resetConns resets the relayed connections to or from node. If node is empty, it resets all of
// them.
func (r *relay) resetConns(node string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for f := range r.flows {
		if node == "" || node == r.to.node || node == f.caller {
			f.cancel(net.ErrClosed)
		}
	}
}

func (r *relay) close() {
	r.cancel()
	r.disconnect()
	r.wg.Wait()
}

// closeWhenDone closes c when ctx is done. It sends an RST rather than a FIN unless the cause is
// io.EOF.
func closeWhenDone(ctx context.Context, c net.Conn) {
	context.AfterFunc(ctx, func() {
		if t, ok := c.(*net.TCPConn); ok && context.Cause(ctx) != io.EOF {
			_ = t.SetLinger(0) // fails only if the connection is already closed
		}
		c.Close()
	})
}

// forward proxies a connection in both directions until either side closes it.
func (r *relay) forward(c net.Conn) {
	ctx, cancel := context.WithCancelCause(r.ctx)
	defer cancel(io.EOF)
	closeWhenDone(ctx, c)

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
	upstream, window, err := r.net.Dial(caller, to.target)
	if err != nil {
		r.portClosed()
		cancel(err)
		return
	}
	closeWhenDone(ctx, upstream)

	f := &flow{caller, cancel}
	r.mu.Lock()
	r.flows[f] = struct{}{}
	r.mu.Unlock()

	r.wg.Go(func() {
		err := r.pump(ctx, c, upstream, window, Link{to.node, caller}, caller)
		if r.nodeDied() {
			r.portClosed() // do this first, so that a caller who sees the connection close finds the port closed too
		}
		cancel(err)
	})
	err = r.pump(ctx, upstream, in, window, Link{caller, to.node}, caller)
	cancel(err)

	r.mu.Lock()
	delete(r.flows, f)
	r.mu.Unlock()
}

// pump copies from src to dst, subject to the faults on l, and returns io.EOF when src closes.
// The faults delay the EOF just as they do data.
func (r *relay) pump(ctx context.Context, dst io.Writer, src io.Reader, window int, l Link, caller string) error {
	buf := make([]byte, window)
	for {
		n, readErr := src.Read(buf)
		if err := r.net.Gate(ctx, l, caller); err != nil {
			return err
		}

		if _, err := dst.Write(buf[:n]); err != nil {
			return err
		}
		if readErr != nil {
			return readErr
		}
	}
}

// dial is the default for Network.Dial.
func dial(_, target string) (c net.Conn, window int, err error) {
	c, err = net.Dial("tcp", target)
	return c, bufferSize, err
}

// bufferSize is the default size of the copy buffers. It also limits the first message on a
// Raft connection, which is normally a few hundred bytes.
const bufferSize = 32 << 10

// readCaller peeks at the first message on a Raft connection and returns the name of the calling
// node. The message consists of a one-byte connection type, a four-byte length and a JSON payload;
// see node/internal/consensus/internal/peer.
func readCaller(in *bufio.Reader) (name string, err error) {
	const headerSize = 1 + 4
	message, err := in.Peek(headerSize)
	if err != nil {
		return "", err
	}
	message, err = in.Peek(headerSize + int(binary.BigEndian.Uint32(message[1:])))
	if err != nil {
		return "", err
	}

	var hello struct{ From string }
	err = json.Unmarshal(message[headerSize:], &hello)
	return hello.From, err
}
