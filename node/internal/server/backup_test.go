package server_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// requestBackup returns the head of the response to a request for a backup, and a reader for the raw body.
func requestBackup(t *testing.T, dir, method string) (*http.Response, *bufio.Reader) {
	t.Helper()
	conn, err := admin.Dial(t.Context(), dir, admin.Socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	fmt.Fprintf(conn, "%s /backup HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", method)
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, &http.Request{Method: method})
	if err != nil {
		t.Fatal(err)
	}
	return resp, r
}

// Each chunk costs system calls on both sides.
func TestBackupIsSentInLargeChunks(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	for i := range 20 {
		c.Write(fmt.Sprint(i), strings.Repeat("x", 100_000))
	}

	_, body := requestBackup(t, c.Node.Config().DataDir, http.MethodGet)
	var chunks, total int
	for size := -1; size != 0; chunks++ {
		if _, err := fmt.Fscanf(body, "%x\r\n", &size); err != nil {
			t.Fatal(err)
		}
		if _, err := io.CopyN(io.Discard, body, int64(size+len("\r\n"))); err != nil {
			t.Fatal(err)
		}
		total += size
	}

	if average := total / chunks; average < 100_000 {
		t.Errorf("the average chunk has %d bytes, want at least 100000", average)
	}
}

func TestRequestsThatGetNoBackupReserveNoMemory(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.MemoryBytes = 64 << 20 }) // 16 MiB for backups
	c.Write("a", "1")

	for method, want := range map[string]int{http.MethodHead: http.StatusOK, http.MethodPost: http.StatusMethodNotAllowed} {
		for range 40 {
			if resp, _ := requestBackup(t, c.Node.Config().DataDir, method); resp.StatusCode != want {
				t.Fatalf("%s: status = %d, want %d", method, resp.StatusCode, want)
			}
		}
	}
}

func TestRemovedNodeGivesStaleBackupOnItsAdminPort(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 2, func(cfg *engine.Config) { cfg.AdminListen = harness.FreePorts(t, 1)[0] })
	removed := c.Leader() // a follower might not receive the entry that removes it
	c.Put(removed, "colour", "ultramarine")

	name := c.Configs[removed].Name
	if err := c.Nodes[removed].Group.RemoveMember(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the node to learn of its removal", func() bool {
		return strings.Contains(c.Role(removed, "").Reason, healthcheck.ReasonRemoved)
	})

	resp := c.Do("GET", "http://"+c.Configs[removed].AdminListen+admin.PathBackup+"?stale=true", "")
	if resp.Status != http.StatusOK || !strings.Contains(resp.Body, "ultramarine") {
		t.Errorf("stale backup = %d %.200q, want the data", resp.Status, resp.Body)
	}
}
