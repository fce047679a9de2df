package e2e

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/test/harness"
)

// Rotate the certificates and the CA under load. No write may fail, even though one node's clock is
// 12 hours slow and it moves to an address that is not in its certificate. Finally, let the
// certificates expire before renewing them, which must not cause any process to exit.
func TestCertificatesRotateWithoutDowntime(t *testing.T) {
	t.Parallel()
	harness.RequireAddress(t, "127.0.0.3")
	c := harness.Start(t, harness.Options{NodeArgs: stableLeaderArgs, TLS: true, Faults: true})
	w := startLoad(c, c.Frontend, 0)
	n3 := c.Nodes[2]
	heal := n3.InjectFault("clock -12h")
	waitForStatus(c, n3, "to report the skewed clock", func(s nodeStatus) bool { return time.Since(s.Now) > 11*time.Hour })

	for _, p := range []*harness.Process{c.Nodes[0], n3} {
		// The first round creates a new CA, which signs the certificates in the second.
		rotateCerts(c, time.Now(), p != n3)

		// Restart the node so that its connections are verified against the new files.
		stopCleanly(t, p)
		if p == n3 {
			for _, address := range []*string{&p.HTTP, &p.Health, &p.Raft} {
				*address = strings.Replace(*address, "127.0.0.1", "127.0.0.3", 1)
			}
			p.Advertised = harness.Addresses{Name: p.Name, Raft: p.Raft, HTTP: p.HTTP, Health: p.Health}
			p.Configure(p.Name, c.Advertised()...)
		}
		p.Start()
		c.WaitReady()
		w.waitForWrites(50)
	}

	heal()

	// A private key that does not match the certificate is ignored.
	n1 := c.Nodes[0]
	key := filepath.Join(c.Certs, n1.Name, "node.key")
	ownKey, err := os.ReadFile(key)
	if err != nil {
		t.Fatal(err)
	}
	otherKey, err := os.ReadFile(filepath.Join(c.Certs, c.Nodes[1].Name, "node.key"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(key, otherKey, 0o600); err != nil {
		t.Fatal(err)
	}

	harness.Until(t, "the key mismatch to be logged", func() bool {
		return strings.Contains(n1.Log(), "private key does not match public key")
	})

	w.waitForWrites(50)
	if err := os.WriteFile(key, ownKey, 0o600); err != nil {
		t.Fatal(err)
	}
	w.checkFailures(0)
	w.checkWrites()

	// Backdate the certificates so that they expire in a few seconds.
	const lifetime = 365 * 24 * time.Hour
	expires := time.Now().Add(6 * time.Second)
	rotateCerts(c, expires.Add(-lifetime), false)
	waitForStatus(c, n1, "to warn before its certificate expires", func(s nodeStatus) bool {
		return strings.Contains(fmt.Sprint(s.Warnings), "node.crt is valid until "+expires.UTC().Format(time.RFC3339))
	})
	harness.Eventually(t, "the certificates to expire", func() error {
		conn, err := tls.Dial("tcp", c.Frontend, c.TLS)
		if err == nil {
			_ = conn.Close()
			return errors.New("they are still valid")
		}
		if strings.Contains(err.Error(), "expired") {
			return nil
		}
		return err
	})

	c.Nodes[0].Kill()
	c.Nodes[0].Start()
	rotateCerts(c, time.Now(), false)
	c.WaitReady()

	client := &noretry.Client{Addr: c.Frontend, TLS: c.TLS, Timeout: harness.WaitTimeout}
	resp, err := client.Do(http.MethodPut, "/kv/renewed", nil)
	if err != nil {
		t.Fatalf("PUT after renewing the certificates: %v", err)
	}
	if resp.Status != http.StatusOK {
		t.Errorf("PUT after renewing the certificates: status = %d, want 200", resp.Status)
	}
}

// rotateCerts reissues the certificates and waits for every process to load them.
func rotateCerts(c *harness.Cluster, now time.Time, newCA bool) {
	c.T.Helper()
	c.RotateCerts(now, newCA)
	for _, p := range c.All() {
		waitForCertReload(c, p)
	}
}

// waitForCertReload waits until p serves the certificate that is currently on disk.
func waitForCertReload(c *harness.Cluster, p *harness.Process) {
	c.T.Helper()
	name := string(certs.Node)
	if p == c.LB {
		name = string(certs.Balancer)
	}
	dir := filepath.Join(c.Certs, p.Name)
	harness.Eventually(c.T, p.Name+" to use its new certificate", func() error {
		want, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key"))
		if err != nil {
			return err
		}

		conn, err := tls.Dial("tcp", p.HTTP, &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			return err
		}
		defer conn.Close()
		if got := conn.ConnectionState().PeerCertificates[0].SerialNumber; got.Cmp(want.Leaf.SerialNumber) != 0 {
			return fmt.Errorf("serial number = %x, want %x", got, want.Leaf.SerialNumber)
		}
		return nil
	})
}
