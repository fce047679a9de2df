package main

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/internal/certs"
	"github.com/dengine/dengine/test/harness"
)

// issueCertificate creates a certificate with a P-256 key for all proxies, and returns its directory. HAProxy reads the
// certificate and the key from one file.
func issueCertificate(t harness.T) string {
	t.Helper()
	dir := t.TempDir()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Balancer, Name: "lb"}); err != nil {
		t.Fatal(err)
	}
	dir = filepath.Join(dir, "lb")
	var both []byte
	for _, name := range []string{"lb.crt", "lb.key"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		both = append(both, b...)
	}
	if err := os.WriteFile(filepath.Join(dir, "haproxy.pem"), both, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// tlsConn is a client's connection with TLS. It gets plainPath, whose response fits into one record.
type tlsConn struct {
	*tls.Conn
	in [4 << 10]byte
}

func dialTLS(addr string) (*tlsConn, error) {
	c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13})
	return &tlsConn{Conn: c}, err
}

var plainGet = []byte("GET " + plainPath + " HTTP/1.1\r\nHost: localhost\r\n\r\n")

// get sends a request, and reads its response.
func (c *tlsConn) get() error {
	if _, err := c.Write(plainGet); err != nil {
		return err
	}
	for have := 0; have < len(c.in); {
		n, err := c.Read(c.in[have:])
		if err != nil {
			return err
		}
		if have += n; bytes.HasSuffix(c.in[:have], []byte("\r\n\r\n"+plainBody)) && bytes.HasPrefix(c.in[:have], []byte("HTTP/1.1 200")) {
			return nil
		}
	}
	return fmt.Errorf("the response is not the expected one: %.100q", c.in)
}

// openTLS connects n clients to a proxy.
func openTLS(t harness.T, k benchmark.Key, addr string, n int) request {
	t.Helper()
	conns := make([]*tlsConn, n)
	for i := range conns {
		c, err := dialTLS(addr)
		if err != nil {
			t.Fatal(err)
		}
		conns[i] = c
	}
	return request{k, benchmark.Clients(n, func(i int) func() error { return conns[i].get }), func() {
		for _, c := range conns {
			_ = c.Close()
		}
	}}
}
