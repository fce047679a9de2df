package transport

import (
	"errors"
	"io"
	"net"
	"os"
)

// MaxPool is the maximum number of idle connections per peer in raft's connection pool.
const MaxPool = 3

// retryStaleConn calls send, retrying if the connection turns out to be closed. raft doesn't
// monitor its pooled connections, so all of them may be long dead. Without the retry, a lost vote
// request would cost a full RPC timeout if the old leader is unresponsive. Retrying is safe because
// a peer just votes for the same candidate again.
func retryStaleConn(send func() error) error {
	err := send()
	for range MaxPool {
		if !isBrokenConn(err) {
			return err
		}
		err = send()
	}
	return err
}

// isBrokenConn reports whether err means that an established connection was closed, whether by the
// peer, its host, a firewall, TCP keepalive or our own port. It returns false for errors sent by
// the peer, dial failures and timeouts, since a retry would fail the same way.
func isBrokenConn(err error) bool {
	var decodeErr interface{ Cause() error } // raft's decoder errors don't implement Unwrap
	if errors.As(err, &decodeErr) {
		err = decodeErr.Cause()
	}
	if opErr, ok := errors.AsType[*net.OpError](err); ok {
		return (opErr.Op == "read" || opErr.Op == "write") && !errors.Is(err, os.ErrDeadlineExceeded)
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
