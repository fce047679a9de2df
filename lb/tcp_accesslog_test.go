package lb_test

import (
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/google/go-cmp/cmp"
)

func TestAccessLogHasOneLinePerTCPConnection(t *testing.T) {
	t.Parallel()
	type entry struct {
		Client, Port, Backend, Reason string
		ClientPort                    int `json:"client_port"`
		Bytes                         int
		Received                      int `json:"bytes_received"`
	}
	file := filepath.Join(t.TempDir(), "access.log")
	waitForLines := func(n int) (entries []entry) {
		var lines []string
		eventually(t, "the access log", func() bool {
			text, _ := os.ReadFile(file)
			lines = slices.Collect(strings.Lines(string(text)))
			return strings.Count(string(text), "\n") >= n
		})
		for _, line := range lines {
			var e entry
			if err := json.Unmarshal([]byte(line), &e); err != nil {
				t.Fatal(err)
			}
			entries = append(entries, e)
		}
		return entries
	}

	db := startDB(t, "db", 200, 503)
	var replicas string
	bal := startTCP(t, func(cfg *lb.Config) {
		cfg.AccessLog, cfg.HoldTimeout = file, 100*time.Millisecond
		replicas = cfg.ListenReplicas
	}, db)
	bal.waitForView(t, 1, "db")

	session := connect(t, bal.Addr())
	session.query()
	session.query()
	session.Close()
	waitForLines(1)

	db.setHealth(503, 503)
	bal.waitForView(t, 0, "")
	held := connect(t, replicas)

	port := func(c net.Conn) int { return c.LocalAddr().(*net.TCPAddr).Port }
	want := []entry{
		{Client: "127.0.0.1", ClientPort: port(session), Port: "primary", Backend: "db", Reason: "client", Bytes: 6, Received: 4},
		{Client: "127.0.0.1", ClientPort: port(held), Port: "replicas", Reason: "no_backend"},
	}
	if diff := cmp.Diff(want, waitForLines(2)); diff != "" {
		t.Errorf("access log (-want +got):\n%s", diff)
	}
}
