package certs

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
)

// Mode says which connections a program accepts and makes.
type Mode string

// The modes. The empty Mode is On if there are certificates, and otherwise Off.
const (
	Off  Mode = "off"  // plain connections
	Both Mode = "both" // TLS, and plain connections if the other side does not support TLS: for the time of a change
	On   Mode = "on"   // only TLS
)

// Resolve returns the Mode for a program whose certificates are in dir.
func (m Mode) Resolve(dir string) (Mode, error) {
	switch {
	case m != "" && m != Off && m != Both && m != On:
		return m, fmt.Errorf("tls %q: must be %s, %s or %s", m, Off, Both, On)
	case dir == "" && (m == Both || m == On):
		return m, fmt.Errorf("tls %q requires certificates; set certs to their directory", m)
	case dir == "":
		return Off, nil
	}
	return cmp.Or(m, On), nil
}

// RecordType is the first byte of a TLS connection. It begins neither an HTTP request nor a stream
// between nodes.
const RecordType = 0x16

// ErrPlain means that a client does not use TLS, although it must.
var ErrPlain = errors.New("the connection is not encrypted, and this port accepts only TLS")

// Accept reads the first byte of an accepted connection, and makes the TLS handshake if the client
// uses TLS. Otherwise, it returns the plain connection, or ErrPlain if the mode is On. Deadlines of
// c apply. config is nil if the mode is Off.
func Accept(c net.Conn, config *tls.Config, mode Mode) (net.Conn, error) {
	if config == nil {
		return c, nil
	}
	var first [1]byte
	if _, err := c.Read(first[:]); err != nil {
		return c, err
	}
	c = peekedConn{c, io.MultiReader(bytes.NewReader(first[:]), c)}
	if first[0] != RecordType {
		if mode == On {
			return c, ErrPlain
		}
		return c, nil
	}
	t := tls.Server(c, config)
	return t, t.Handshake()
}

// peekedConn is a connection whose first byte was read already.
type peekedConn struct {
	net.Conn
	data io.Reader // that byte, then the rest
}

func (b peekedConn) Read(p []byte) (int, error) { return b.data.Read(p) }

// Dial connects with TLS, as config says. If the mode is Both and the other side does not support
// TLS, the connection is plain.
//
// If config is from a Store, the Store closes the connection that dial has returned when ca.crt no
// longer accepts the server. Accept does the same for clients.
func Dial(ctx context.Context, config *tls.Config, mode Mode, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
	c, err := dial(ctx)
	if err != nil || config == nil {
		return c, err
	}
	if config.GetConfigForClient != nil { // a Store learns of the connection
		if config, err = config.GetConfigForClient(&tls.ClientHelloInfo{Conn: c}); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	t := tls.Client(c, config)
	if err = t.HandshakeContext(ctx); err == nil {
		return t, nil
	}
	_ = c.Close()
	speaksTLS := errors.As(err, new(tls.AlertError)) || errors.As(err, new(*tls.CertificateVerificationError))
	if mode == Both && ctx.Err() == nil && !speaksTLS {
		return dial(ctx)
	}
	return nil, fmt.Errorf("TLS handshake: %w", err)
}
