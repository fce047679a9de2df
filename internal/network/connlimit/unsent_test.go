package connlimit

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

func TestKernelBufferingIsLimitedIfClientStopsReading(t *testing.T) {
	harness.RequireUnsentLimit(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := New(ln, Unbounded, zap.NewNop())
	defer l.Close()

	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	// Shrink the client's receive buffer, since data in it also counts as written.
	if err := client.(*net.TCPConn).SetReadBuffer(64 << 10); err != nil {
		t.Fatal(err)
	}

	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	response := make([]byte, 16<<20)
	_ = server.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
	n, err := server.Write(response)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("write to a client that is not reading returned %v, want a timeout", err)
	}
	if want := 3 * maxUnsent; n > want {
		t.Errorf("kernel buffered %d bytes for a client that is not reading, want at most %d", n, want)
	}
}
