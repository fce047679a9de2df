package sim

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
)

// Both sides should log a TLS mismatch once, rather than on every connection attempt.
func TestTLSMismatchIsLogged(t *testing.T) {
	t.Parallel()
	const misconfigured = 2
	restartWith := func(c *cluster, dir, message string) {
		c.kill(misconfigured)
		c.hosts[misconfigured].config.Certs = dir
		c.start(misconfigured)
		time.Sleep(3 * time.Second)

		warnings := make(map[any]int)
		for _, fields := range c.logged(message) {
			warnings[fields["node"]]++
		}
		for _, i := range c.running() {
			if got := warnings[nodeName(i)]; got != 1 {
				c.t.Errorf("%s logged %q %d times, want once", nodeName(i), message, got)
			}
		}
	}

	run(t, "no certificates", options{tls: true}, func(c *cluster) {
		restartWith(c, "", "TLS mismatch on the Raft port; give all nodes the same tls and certs settings")
	})

	run(t, "another CA", options{tls: true}, func(c *cluster) {
		dir := filepath.Join(c.t.TempDir(), "certs")
		_, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: nodeName(misconfigured)})
		c.must(err)
		restartWith(c, filepath.Join(dir, nodeName(misconfigured)),
			"rejected a peer's TLS certificate; all nodes need valid certificates from the same CA")
	})
}
