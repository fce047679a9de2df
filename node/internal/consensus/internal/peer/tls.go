package peer

import (
	"crypto/tls"
	"errors"

	"github.com/dengine/dengine/internal/security/certs"
	"go.uber.org/zap"
)

// acceptTLS performs the TLS handshake on an inbound connection. It returns the node names from the
// caller's certificate, or nil for a plaintext connection. Only node certificates are accepted on
// this port.
func (p *Port) acceptTLS(c *inbound) (caller certs.Names, err error) {
	if c.Conn, err = certs.Accept(c.raw, p.Certs.Server(), p.TLS); err != nil {
		return nil, err
	}
	tlsConn, ok := c.Conn.(*tls.Conn)
	if !ok {
		return nil, nil
	}

	state := tlsConn.ConnectionState()
	kind, caller := certs.Identify(&state)
	if kind != certs.Node {
		return nil, errors.New("the caller did not present a node certificate")
	}
	return caller, nil
}

// errTLSOff is returned if a caller starts a TLS handshake but TLS is disabled on this node.
var errTLSOff = errors.New("the caller uses TLS, but TLS is off on this node")

// logTLSMismatch logs a warning if err means that we rejected the peer's TLS configuration, since
// the peer sees little more than a closed connection. Other errors are ignored, as restarts and
// port scans are routine.
func (p *Port) logTLSMismatch(remote string, err error) {
	wrongMode := errors.Is(err, certs.ErrPlaintext) || errors.Is(err, errTLSOff)
	switch {
	case wrongMode:
		p.tlsLog.Warn("TLS mismatch on the Raft port; give all nodes the same tls and certs settings",
			zap.String("remote", remote), zap.Error(err))
	case errors.As(err, new(*tls.CertificateVerificationError)):
		p.tlsLog.Warn("rejected a peer's TLS certificate; all nodes need valid certificates from the same CA",
			zap.String("remote", remote), zap.Error(err))
	}
}
