package e2e

import (
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// Flood each port with more connections from one address than the file descriptor limit allows. The
// process must keep serving other clients on both new and existing connections, without spamming
// its log.
func TestConnectionFloodDoesNotBlockOtherClients(t *testing.T) {
	t.Parallel()
	const files = 200
	c := harness.Start(t, harness.Options{MaxOpenFiles: files})
	harness.RequireAddress(t, "127.0.0.2")
	attacker := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	c.Put("k", "v")
	noKeepAlive := &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	leader, followers := c.Leader(), c.Followers()

	for what, port := range map[string]struct {
		process      *harness.Process
		idle, active string
	}{
		"a node's API":              {leader, leader.HTTP, leader.HTTP},
		"a node's health port":      {followers[0], followers[0].Health, followers[0].HTTP},
		"a node's raft port":        {followers[1], followers[1].Raft, followers[1].HTTP},
		"the balancer's port":       {c.LB, c.Frontend, c.Frontend},
		"the balancer's admin port": {c.LB, c.Admin, c.Frontend},
	} {
		var idle []net.Conn
		for range files + 50 {
			conn, err := attacker.Dial("tcp", port.idle)
			if err != nil {
				t.Fatalf("opening a connection to flood %s: %v", what, err)
			}
			idle = append(idle, conn)
		}
		harness.Eventually(t, what+" to reach its connection limit", func() error {
			if log := port.process.Log(); !strings.Contains(log, "too many connections") || !strings.Contains(log, port.idle) {
				return errors.New("no warning logged yet")
			}
			return nil
		})

		for range 20 {
			if resp, err := c.Try(http.MethodGet, "http://"+port.active+"/kv/k", ""); err != nil || resp.Status != http.StatusOK {
				t.Fatalf("while %s was flooded, a GET on an existing connection returned %+v, %v; want a 200 response", what, resp, err)
			}

			resp, err := noKeepAlive.Get("http://" + port.active + "/kv/k")
			if err != nil {
				t.Fatalf("while %s was flooded, a GET on a new connection failed: %v", what, err)
			}
			if _, err := io.Copy(io.Discard, resp.Body); err != nil {
				t.Fatalf("while %s was flooded, reading a response on a new connection failed: %v", what, err)
			}
			if resp.StatusCode != http.StatusOK {
				t.Fatalf("while %s was flooded, a GET on a new connection returned status %d, want 200", what, resp.StatusCode)
			}
			resp.Body.Close()
		}

		c.Put("k", "v")
		for _, conn := range idle {
			conn.Close()
		}
	}

	for _, p := range c.All() {
		if !p.Running() {
			t.Errorf("%s exited unexpectedly", p.Name)
		}

		lines := 0
		for line := range strings.Lines(p.Log()) {
			if strings.Contains(line, "connections") || strings.Contains(line, "too many open files") {
				lines++
			}
		}
		if lines >= 20 {
			t.Errorf("found %d lines about connections in %s's log, want fewer than 20", lines, p.Name)
		}
	}
}
