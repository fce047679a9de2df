package httpserver_test

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	mathbig "math/big"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/test/harness"
)

// selfSignedCert returns a certificate for the name "x" and a pool that trusts it.
func selfSignedCert(t testing.TB) (tls.Certificate, *x509.CertPool) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	template := &x509.Certificate{
		SerialNumber: mathbig.NewInt(1),
		DNSNames:     []string{"x"},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	parsed, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}

	pool := x509.NewCertPool()
	pool.AddCert(parsed)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, pool
}

// startTLS starts a TLS-enabled server and returns it along with a function that dials it.
func startTLS(t testing.TB, configure func(*testServer)) (*testServer, func() *tls.Conn) {
	t.Helper()
	cert, pool := selfSignedCert(t)
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.tls = &tls.Config{Certificates: []tls.Certificate{cert}}
		if configure != nil {
			configure(s)
		}
	})

	return s, func() *tls.Conn {
		t.Helper()
		c, err := tls.Dial("tcp", s.addr, &tls.Config{RootCAs: pool, ServerName: "x"})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		if err := c.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
			t.Fatal(err)
		}
		return c
	}
}

// Pipelined requests of every kind get the same responses over TLS as over plaintext, in the same
// order.
func TestPipeliningWorksOverTLS(t *testing.T) {
	t.Parallel()
	s, dial := startTLS(t, func(s *testServer) { s.release = nil })
	large := repeat("l", 300_000)
	requests := []string{
		quickGet, echoGet, waitGet, putAbc, bigGet, quickGet, waitGet, waitGet, putHead + "300000\r\n\r\n" + large,
		"PUT /put HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
	}
	bodies := []string{
		"quick", "served /slow ", "at once", "served /put abc", string(bigBody), "quick", "at once", "at once", "served /put " + large,
		"served /put abc",
	}

	var wg sync.WaitGroup
	for _, size := range []int{1 << 30, 10_000, 997} {
		c := dial()
		wg.Go(func() {
			for rest := strings.Join(requests, ""); len(rest) > 0; {
				n := min(size, len(rest))
				if _, err := io.WriteString(c, rest[:n]); err != nil {
					t.Error(err)
					return
				}
				rest = rest[n:]
			}
		})

		wg.Go(func() {
			in := bufio.NewReader(c)
			for i, want := range bodies {
				if err := checkBody(in, want); err != nil {
					t.Errorf("with requests sent in %d-byte chunks, response %d is wrong: %v", size, i, err)
					return
				}
			}
		})
	}
	wg.Wait()

	plain := s.dial(t)
	plain.send(quickGet)
	plain.wantBodies("quick")
}

// Send requests one at a time, as most clients do.
func TestTLSConnectionIsKeptAlive(t *testing.T) {
	t.Parallel()
	s, dial := startTLS(t, func(s *testServer) { s.release = nil })
	c := dial()
	in := bufio.NewReader(c)

	for i := range 300 {
		request, want := quickGet, "quick"
		switch i % 3 {
		case 1:
			request, want = waitGet, "at once"
		case 2:
			request, want = putAbc, "served /put abc"
		}

		if _, err := io.WriteString(c, request); err != nil {
			t.Fatal(err)
		}
		if err := checkBody(in, want); err != nil {
			t.Fatalf("request %d on the same TLS connection failed: %v", i, err)
		}
	}

	if err := s.shutdown(); err != nil {
		t.Fatal(err)
	}
	if _, err := in.ReadByte(); err != io.EOF { // expect a clean TLS shutdown
		t.Errorf("read after Shutdown returned %v, want EOF", err)
	}
}

func TestPlaintextIsRejectedWhenTLSIsRequired(t *testing.T) {
	t.Parallel()
	s, dial := startTLS(t, func(s *testServer) { s.tlsOnly = true })

	c := s.dial(t)
	c.send(quickGet)
	got := c.readAll()
	_ = c.Close()
	wantPrefix(t, "plaintext response", got, "HTTP/1.1 400")
	wantContains(t, "plaintext response", got, "https_only")

	encrypted := dial()
	if _, err := fmt.Fprint(encrypted, quickGet); err != nil {
		t.Fatal(err)
	}
	if err := checkBody(bufio.NewReader(encrypted), "quick"); err != nil {
		t.Errorf("request over TLS: %v", err)
	}

	// Truncated and invalid handshakes must not tie up connections.
	for _, hello := range []string{"\x16\x03\x01", "\x16garbage garbage garbage"} {
		c := s.dial(t)
		c.send(hello)
		_ = c.CloseWrite()
		_, _ = io.ReadAll(c)
	}
	s.wantOpen(1)
}

func TestUpgradedConnectionWorksOverTLS(t *testing.T) {
	t.Parallel()
	_, dial := startTLS(t, func(s *testServer) { s.serve = serveEchoTunnel })
	c := dial()
	if _, err := fmt.Fprint(c, echoGet+"early and late"); err != nil {
		t.Fatal(err)
	}
	_ = c.CloseWrite()

	in := bufio.NewReader(c)
	wantUpgrade(t, in)
	got, err := io.ReadAll(in)
	if err != nil {
		t.Fatalf("reading from the upgraded connection: %v", err)
	}
	if want := "early and late"; string(got) != want {
		t.Errorf("upgraded connection echoed %q, want %q", got, want)
	}
}

// A TLS 1.3 client sends its request without waiting for the server to confirm the handshake. If
// the server had closed the connection by then, the request's outcome would be unknown.
func TestDrainDoesNotInterruptTLSHandshake(t *testing.T) {
	t.Parallel()
	cert, pool := selfSignedCert(t)
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.tls = &tls.Config{Certificates: []tls.Certificate{cert}}
	})

	// Pause the handshake until the drain has closed a connection that was opened later.
	drain := func(tls.ConnectionState) error {
		idle := s.dial(t)
		idle.send(quickGet)
		idle.wantBodies("quick")

		s.Drain()
		harness.Eventually(t, "the idle connection to close", func() error {
			s.HasConn(func(time.Time) bool { return true }) // closes idle connections
			if open := s.Stats().Open; open > 1 {
				return fmt.Errorf("%d connections are open", open)
			}
			return nil
		})
		return nil
	}
	c, err := tls.Dial("tcp", s.addr, &tls.Config{RootCAs: pool, ServerName: "x", VerifyConnection: drain})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		t.Fatal(err)
	}

	if _, err := io.WriteString(c, quickGet); err != nil {
		t.Fatalf("sending the request: %v", err)
	}
	resp, err := io.ReadAll(c)
	if err != nil {
		t.Fatalf("reading the response: %v", err)
	}
	wantPrefix(t, "response", string(resp), "HTTP/1.1 200")
}
