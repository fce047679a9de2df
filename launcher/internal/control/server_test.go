package control

import (
	"context"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"go.uber.org/zap"
)

// flakyListener fails its first Accept with ENOBUFS.
type flakyListener struct {
	net.Listener
	failure atomic.Bool
}

func (l *flakyListener) Accept() (net.Conn, error) {
	if !l.failure.Swap(true) {
		return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", syscall.ENOBUFS)}
	}
	return l.Listener.Accept()
}

func TestServerSurvivesFailedAccept(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "s")
	ln, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	s := Serve(&Socket{listeners: []net.Listener{&flakyListener{Listener: ln}}}, nil, zap.NewNop())
	defer s.Close()

	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}
	resp, err := client.Get("http://control/nothing")
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()

	if resp.StatusCode != http.StatusNotFound {
		t.Errorf("request after a failed Accept: got status %s, want 404", resp.Status)
	}
}
