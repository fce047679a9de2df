package transport

import (
	"errors"
	"io"
	"net"
	"os"
)

// MaxPool is the number of idle connections to each peer that raft's transport keeps.
const MaxPool = 3

// retryStaleConn calls ask again if the connection has closed. raft does not watch the connections in its
// pool, so each of them may have closed long ago. A lost vote costs the RPC timeout if the old leader is
// silent. A repeated request is harmless, because a peer votes for the same candidate again.
func retryStaleConn(ask func() error) error {
	err := ask()
	for range MaxPool {
		if !isEndOfConnection(err) {
			return err
		}
		err = ask()
	}
	return err
}

// isEndOfConnection reports whether err comes from an open connection, whatever closed it: the peer,
// its host, a firewall, TCP's keepalive or the port. It returns false for the peer's own errors, for a
// connection that cannot be opened, and after a timeout, because another attempt would fail in the same way.
func isEndOfConnection(err error) bool {
	var decoding interface{ Cause() error } // the errors of raft's decoder have no Unwrap
	if errors.As(err, &decoding) {
		err = decoding.Cause()
	}
	if failed, ok := errors.AsType[*net.OpError](err); ok {
		return (failed.Op == "read" || failed.Op == "write") && !errors.Is(err, os.ErrDeadlineExceeded)
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
