package httpserver

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/pires/go-proxyproto"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// handshake handles the optional PROXY header and TLS handshake that precede the first request. It
// reports whether the connection is ready for requests.
func (c *Conn) handshake() bool {
	s := c.server
	limits := s.limits.Load()
	r := bufio.NewReaderSize(c.socket, 1<<10)
	_ = c.socket.SetReadDeadline(c.phaseStart.Add(limits.IdleTimeout)) // Peek will report any error
	if _, err := r.Peek(1); err != nil {
		return false
	}

	_ = c.socket.SetDeadline(time.Now().Add(limits.HeaderTimeout))
	if limits.Trusts(c.Client()) && !c.readProxyHeader(r) {
		return false
	}

	start, _ := r.Peek(r.Buffered()) // cannot fail
	c.socket.Unread(start)
	if s.config.TLS != nil {
		if start[0] == http1.TLSHandshakeByte {
			return c.handshakeTLS()
		}
		s.plain.Add(1)
	}

	problem := http1.CheckProtocol(start)
	if problem != nil {
		c.reject(problem)
	}
	return problem == nil
}

// readProxyHeader reads an optional PROXY header from a trusted proxy and attributes the connection
// to the client it identifies. If it returns true, r has at least one byte buffered.
func (c *Conn) readProxyHeader(r *bufio.Reader) bool {
	bufferProxyLine(r)
	header, err := proxyproto.Read(r)
	if errors.Is(err, proxyproto.ErrNoProxyProtocol) {
		return true
	}
	if err != nil {
		c.reject(http1.BadProxyHeader())
		return false
	}

	client, ok := header.SourceAddr.(*net.TCPAddr)
	if ok && header.Command.IsProxy() { // otherwise, the proxy itself is the client
		c.setPeer(client)
		if !c.server.ln.Reassign(&c.client, c.Client()) {
			c.server.refused.Add(1)
			c.reject(errTooManyConns)
			return false
		}
	}

	_ = c.socket.SetReadDeadline(time.Now().Add(c.server.limits.Load().IdleTimeout))
	_, err = r.Peek(1)
	return err == nil
}

// bufferProxyLine waits until a version 1 PROXY header is fully buffered, as proxyproto requires.
// It returns early if the input is anything else.
func bufferProxyLine(r *bufio.Reader) {
	const signature = "PROXY "
	for size := 1; ; size++ {
		start, err := r.Peek(size)
		mayBeHeader := bytes.HasPrefix([]byte(signature), start[:min(len(start), len(signature))])
		if err != nil || !mayBeHeader || start[size-1] == '\n' {
			return
		}
	}
}

func (c *Conn) handshakeTLS() bool {
	// The client is about to send a request, so a drain must not close the connection as idle.
	c.idleSince.Store(0)
	defer c.setIdle()

	_ = c.socket.SetDeadline(time.Now().Add(c.server.limits.Load().HeaderTimeout))
	stream, err := certs.Accept(c.socket, c.server.config.TLS, certs.On)
	if err != nil {
		c.server.log.Debug("TLS handshake failed", zap.Stringer("client", c.RemoteAddr()), zap.Error(err))
		return false
	}

	c.stream = stream
	c.tls = stream.(*tls.Conn)
	return true
}

// reject sends an error response on a connection that has not been handed to fasthttp.
func (c *Conn) reject(problem *protocol.Problem) {
	x := &c.exchange
	x.Response = new(fasthttp.Response)
	x.rejectAndClose(problem, false)
	if problem.Status == fasthttp.StatusServiceUnavailable {
		x.Response.Header.Set(fasthttp.HeaderRetryAfter, "1")
	}
	_, _ = x.Response.WriteTo(c) // fails if the client has disconnected
}

// maxRefusing limits the number of refused connections in a lingering close. They don't count
// towards the connection limit.
const maxRefusing = 16

// rejectOverLimit refuses a connection that exceeds the connection limit. It does not block.
func (c *Conn) rejectOverLimit() {
	s := c.server
	s.refused.Add(1)
	c.reject(errTooManyConns) // always fits in a new socket's send buffer

	if s.refusing.Load() >= maxRefusing {
		c.lingerOnClose = false
		_ = c.Close()
		return
	}

	s.refusing.Add(1)
	go func() {
		defer s.refusing.Add(-1)
		timeout := time.AfterFunc(time.Second, c.CloseSoon)
		defer timeout.Stop()
		_ = c.Close()
	}()
}
