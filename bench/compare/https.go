package main

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

// issueCertificate issues a P-256 certificate for the proxies and returns the directory that
// contains it. It uses the CA in dir, creating one if necessary.
func issueCertificate(t harness.T, dir string) string {
	t.Helper()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Balancer, Name: "lb"}); err != nil {
		t.Fatal(err)
	}
	dir = filepath.Join(dir, "lb")

	// HAProxy expects the certificate and key in a single file.
	var bundle []byte
	for _, name := range []string{"lb.crt", "lb.key"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		bundle = append(bundle, b...)
	}
	if err := os.WriteFile(filepath.Join(dir, "haproxy.pem"), bundle, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// A tlsConn is a TLS client connection that sends the same request repeatedly.
type tlsConn struct {
	*tls.Conn
	request  []byte
	minBody  int
	in       *bufio.Reader
	response fasthttp.Response
}

func (w workload) dialTLS(addr string) (*tlsConn, error) {
	c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13})
	return &tlsConn{Conn: c, request: []byte(w.request(addr)), minBody: w.minBody, in: bufio.NewReader(c)}, err
}

// roundTrip sends the request and validates the response.
func (c *tlsConn) roundTrip() error {
	if _, err := c.Write(c.request); err != nil {
		return err
	}
	if err := c.response.Read(c.in); err != nil {
		return err
	}
	if c.response.StatusCode() != fasthttp.StatusOK || len(c.response.Body()) < c.minBody {
		return fmt.Errorf("unexpected response: %.200q", c.response.String())
	}
	return nil
}

// openTLS connects n clients to a proxy.
func (w workload) openTLS(t harness.T, k benchmark.Key, addr string, n int) measurement {
	t.Helper()
	conns := make([]*tlsConn, n)
	for i := range conns {
		c, err := w.dialTLS(addr)
		if err != nil {
			t.Fatal(err)
		}
		conns[i] = c
	}

	return measurement{k, benchmark.Clients(n, func(i int) func() error { return conns[i].roundTrip }), func() {
		for _, c := range conns {
			_ = c.Close()
		}
	}}
}
