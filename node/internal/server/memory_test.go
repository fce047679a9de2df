package server_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// By default, a node with little memory should start closing idle connections on every port well
// before it reaches the open file limit.
func TestConnectionsAreLimitedByMemory(t *testing.T) {
	t.Parallel()
	adminAddr := harness.FreePorts(t, 1)[0]
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) {
		cfg.MemoryBytes = 16 << 20 // allows 64 connections per port
		cfg.AdminListen = adminAddr
	})

	for port, addr := range map[string]string{"API": c.Addr(), "health": c.HealthAddr(), "admin": adminAddr} {
		first := clustertest.Dial(t, addr)
		for range 64 {
			clustertest.Dial(t, addr)
		}
		if _, err := io.Copy(io.Discard, first); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the oldest of 65 idle connections to the %s port stayed open, want it closed", port)
		}
	}
}

// Each backup can pin a copy of the state, so concurrent backups are allowed only if all of the
// copies would fit in memory.
func TestConcurrentBackupsAreLimitedByMemory(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.MemoryBytes = 64 << 20 }) // 16 MiB for backups
	for i := range 6 {
		c.Write(fmt.Sprint(i), strings.Repeat("x", 1<<20))
	}

	// Backups started here stall because we never read the response body.
	startBackup := func() (conn net.Conn, status int) {
		conn, err := admin.Dial(t.Context(), c.Node.Config().DataDir, admin.Socket)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		_, _ = io.WriteString(conn, "GET /backup HTTP/1.1\r\nHost: localhost\r\n\r\n") // any error will surface in ReadResponse
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		return conn, resp.StatusCode
	}

	var running []net.Conn
	for i, want := range []int{http.StatusOK, http.StatusOK, http.StatusServiceUnavailable} {
		conn, status := startBackup()
		if status != want {
			t.Fatalf("backup %d: status = %d, want %d", i+1, status, want)
		}
		running = append(running, conn)
	}

	_ = running[0].Close()
	harness.Eventually(t, "a new backup to be accepted after a client disconnects", func() error {
		if _, status := startBackup(); status != http.StatusOK {
			return fmt.Errorf("status = %d, want 200", status)
		}
		return nil
	})
}
