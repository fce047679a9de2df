package transport

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// A rebooted host doesn't reset a pooled connection until a request arrives on it. The error then
// surfaces through raft's decoder, but the request must still be retried.
func TestVoteRequestIsRetriedAfterConnectionReset(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	requests := make(chan struct{}, 2*MaxPool)
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			_, _ = c.Read(make([]byte, 1))
			requests <- struct{}{}
			_ = c.(*net.TCPConn).SetLinger(0)
			c.Close()
		}
	}()

	addr := raft.ServerAddress(listener.Addr().String())
	err = startFollower(t).trans.RequestVote("b", addr, &raft.RequestVoteRequest{Term: 2}, new(raft.RequestVoteResponse))

	if err == nil {
		t.Error("RequestVote succeeded even though every connection was reset")
	}
	if got, want := len(requests), MaxPool+1; got != want {
		t.Errorf("sent %d requests, want %d (one per pooled connection, plus one on a new connection)", got, want)
	}
}

func TestIsBrokenConn(t *testing.T) {
	t.Parallel()
	for err, want := range map[error]bool{
		io.EOF: true,
		&net.OpError{Op: "write", Err: net.ErrClosed}:                           true,
		&net.OpError{Op: "write", Err: syscall.ETIMEDOUT}:                       true, // TCP keepalive expired
		&net.OpError{Op: "read", Err: syscall.EHOSTUNREACH}:                     true,
		&net.OpError{Op: "read", Err: os.ErrDeadlineExceeded}:                   false, // handshake timed out
		fmt.Errorf("n2: %w", &net.OpError{Op: "dial", Err: syscall.ECONNRESET}): false,
		errors.New("its Raft loop is busy"):                                     false,
		nil:                                                                     false,
	} {
		if got := isBrokenConn(err); got != want {
			t.Errorf("isBrokenConn(%v) = %t, want %t", err, got, want)
		}
	}
}
