package peer

import (
	"crypto/tls"
	"errors"

	"github.com/dengine/dengine/internal/security/certs"
	"go.uber.org/zap"
)

// encrypt performs the TLS handshake of an accepted connection. It returns the names of the nodes in
// the caller's certificate, or nil if the connection is plain. No other program may use this port.
func (p *Port) encrypt(c *inbound) (caller certs.Names, err error) {
	if c.Conn, err = certs.Accept(c.raw, p.Certs.Server(), p.TLS); err != nil {
		return nil, err
	}
	t, ok := c.Conn.(*tls.Conn)
	if !ok {
		return nil, nil
	}
	state := t.ConnectionState()
	kind, caller := certs.Identify(&state)
	if kind != certs.Node {
		return nil, errors.New("the caller did not present a node certificate")
	}
	return caller, nil
}

// errTLSOff closes a connection on which the caller starts a TLS handshake, although this node has no TLS.
var errTLSOff = errors.New("the caller uses TLS, but TLS is off on this node")

// warnOfTLSMismatch logs err if this node has refused the TLS setup of the other side, which itself sees
// little more than a closed connection. Other errors are ignored, because nodes restart and ports get probed.
func (p *Port) warnOfTLSMismatch(remote string, err error) {
	isWrongMode := errors.Is(err, certs.ErrPlain) || errors.Is(err, errTLSOff)
	switch {
	case isWrongMode:
		p.tlsLog.Warn("TLS mismatch on the Raft port; give all nodes the same tls and certs settings",
			zap.String("remote", remote), zap.Error(err))
	case errors.As(err, new(*tls.CertificateVerificationError)):
		p.tlsLog.Warn("rejected a peer's TLS certificate; all nodes need valid certificates from the same CA",
			zap.String("remote", remote), zap.Error(err))
	}
}
