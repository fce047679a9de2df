package program_test

import (
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/program"
)

func TestReadinessIsReportedToSystemd(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "notify")
	t.Setenv("NOTIFY_SOCKET", socket)
	notifySocket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer notifySocket.Close()

	var ready atomic.Bool
	stop := program.ReportStatus(func() string {
		if ready.Load() {
			return ""
		}
		return "waiting for\nn2"
	})
	defer stop()

	for _, want := range []string{"STATUS=waiting for n2", "READY=1\nSTATUS=ready"} {
		if err := notifySocket.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 100)
		n, err := notifySocket.Read(got)
		if string(got[:n]) != want {
			t.Fatalf("sd_notify message = %q (error: %v), want %q", got[:n], err, want)
		}
		ready.Store(true)
	}
}
