package lb_test

import (
	"bufio"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
)

// PostgreSQL ends its sessions one by one, and the first client may be back before the last has gone.
func TestTCPProxyNoticesShutdownAtFirstTerminatedSession(t *testing.T) {
	t.Parallel()
	db := startDB(t, "a", 200, 503)
	db.addr = tcpBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			line, err := r.ReadString('\n')
			if err != nil || strings.HasPrefix(line, "terminate") {
				_, _ = io.WriteString(c, "FATAL\n")
				return
			}
			_, _ = io.WriteString(c, "a\n")
		}
	})
	bal := startTCP(t, func(cfg *lb.Config) { cfg.Checks.Interval = time.Hour }, db)
	bal.waitForView(t, 1, "a")

	first, second := connect(t, bal.Addr()), connect(t, bal.Addr())
	write(t, first, "\x00\x00\x00\x09\x00\x03\x00\x00\n")
	if name, err := first.r.ReadString('\n'); name != "a\n" {
		t.Fatalf("connected to %q, want the primary: %v", name, err)
	}
	loggedIn := time.Now()
	eventually(t, "the session to outlast a refused login", func() bool {
		return first.query()+second.query() == "aa" && time.Since(loggedIn) > 100*time.Millisecond
	})

	db.stopping.Store(true)
	write(t, first, "terminate\n")
	bal.waitForView(t, 0, "")
	wantEqual(t, "reply in the remaining session", second.query(), "a")
}
