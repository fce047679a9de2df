package certs_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"testing"

	"github.com/dengine/dengine/internal/security/certs"
	"go.uber.org/zap"
)

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func writeFile(t *testing.T, path string, parts ...[]byte) {
	t.Helper()
	if err := os.WriteFile(path, slices.Concat(parts...), 0o600); err != nil {
		t.Fatal(err)
	}
}

// copyPair copies a certificate and its key. The paths are given without extensions.
func copyPair(t *testing.T, from, to string) {
	t.Helper()
	for _, ext := range []string{".crt", ".key"} {
		writeFile(t, to+ext, readFile(t, from+ext))
	}
}

// dialEcho uses Dial and Accept to set up a connection to an echo server. The returned function
// reports whether the connection still works.
func dialEcho(t *testing.T, client, server *tls.Config) (works func() bool) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	go func() {
		raw, err := ln.Accept()
		if err != nil {
			return
		}
		defer raw.Close()
		if c, err := certs.Accept(raw, server, certs.On); err == nil {
			_, _ = io.Copy(c, c)
		}
	}()

	c, err := certs.Dial(t.Context(), client, certs.On, func(context.Context) (net.Conn, error) {
		return net.Dial("tcp", ln.Addr().String())
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })

	return func() bool {
		_, _ = c.Write([]byte("x")) // Read will report any error
		_, err := c.Read(make([]byte, 1))
		return err == nil
	}
}

// Removing a CA from ca.crt closes the connections that depended on it and leaves the others open.
func TestConnectionsCloseWhenTheirCAIsRemoved(t *testing.T) {
	t.Parallel()
	good, stolen := issue(t, "n1", "n2"), issue(t, "n3")
	goodCA := readFile(t, good+"/ca.crt")
	for _, dir := range []string{good + "/n1", stolen + "/n3"} {
		writeFile(t, dir+"/ca.crt", goodCA, readFile(t, stolen+"/ca.crt"))
	}
	n1 := open(t, good+"/n1", certs.Node, fixedClock)
	n2 := open(t, good+"/n2", certs.Node, fixedClock)
	attacker := open(t, stolen+"/n3", certs.Node, fixedClock)
	port := n1.Server()

	resuming := attacker.Client(certs.Node, "n1")
	resuming.GetConfigForClient = nil
	resuming.ServerName = "n1"
	resuming.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	if !dialEcho(t, resuming, port)() {
		t.Fatal("attacker could not connect to obtain a session ticket")
	}

	cases := []struct {
		what     string
		works    func() bool
		wantOpen bool
	}{
		{"accepted from the attacker", dialEcho(t, attacker.Client(certs.Node, "n1"), port), false},
		{"resumed by the attacker", dialEcho(t, resuming, port), false},
		{"dialed to the attacker", dialEcho(t, n1.Client(certs.Node, "n3"), attacker.Server()), false},
		{"dialed to the attacker's host", dialEcho(t, n1.HostClient("localhost"), attacker.Public()), false},
		{"accepted from a good node", dialEcho(t, n2.Client(certs.Node, "n1"), port), true},
		{"dialed to a good node", dialEcho(t, n1.Client(certs.Node, "n2"), n2.Server()), true},
		{"accepted without a certificate", dialEcho(t, n2.HostClient("localhost"), port), true},
	}
	for _, c := range cases {
		if !c.works() {
			t.Fatalf("%s: connection failed before the CA was removed", c.what)
		}
	}

	runtime.GC() // open connections must still be tracked after a collection
	writeFile(t, good+"/n1/ca.crt", goodCA)
	if err := n1.Reload(); err != nil {
		t.Fatal(err)
	}

	for _, c := range cases {
		if works := c.works(); works != c.wantOpen {
			t.Errorf("%s: after the CA was removed, connection is open = %t, want %t", c.what, works, c.wantOpen)
		}
	}
	if _, _, err := connect(t, resuming, port); err == nil {
		t.Error("the attacker's TLS session ticket is still accepted after its CA was removed")
	}
}

// Reload reports unusable files and keeps the working certificates.
func TestFailedReloadKeepsOldCertificates(t *testing.T) {
	t.Parallel()
	for want, corrupt := range map[string]func(dir string){
		"want n1.node.dengine":   func(dir string) { copyPair(t, dir+"/n2/node", dir+"/n1/node") },
		"until 2026-12-23":       func(dir string) { issueAt(t, dir, start.AddDate(0, 0, -366), false, "n1") },
		"valid from 2026-12-25":  func(dir string) { issueAt(t, dir, start.AddDate(0, 0, 2), false, "n1") },
		"cannot verify the cert": func(dir string) { writeFile(t, dir+"/n1/ca.crt", readFile(t, issue(t, "n1")+"/ca.crt")) },
	} {
		dir := issue(t, "n1", "n2")
		n1, err := certs.OpenAs(dir+"/n1", certs.Node, "n1", fixedClock, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		n2 := open(t, dir+"/n2", certs.Node, fixedClock)

		corrupt(dir)
		checkError(t, "Reload", n1.Reload(), want)
		if _, _, err := connect(t, n2.Client(certs.Node, "n1"), n1.Server()); err != nil {
			t.Errorf("old certificate stopped working after a failed reload (%q): %v", want, err)
		}
	}
}

// An expired public.crt neither replaces a valid one nor prevents the other files from being
// reloaded.
func TestReloadSkipsExpiredCertificateForPublicPort(t *testing.T) {
	t.Parallel()
	dir := issue(t, "lb:lb", "web=www.example.org")
	copyPair(t, dir+"/web/node", dir+"/lb/public")
	lb := open(t, dir+"/lb", certs.Balancer, fixedClock)

	issueAt(t, dir, start.AddDate(0, 0, -366), false, "web=www.example.org")
	copyPair(t, dir+"/web/node", dir+"/lb/public")
	issueAt(t, dir, start, true, "lb:lb")

	checkError(t, "Reload", lb.Reload(), "public.crt: the certificate")
	if _, _, err := connect(t, lb.HostClient("www.example.org"), lb.Public()); err != nil {
		t.Errorf("connect to the public port: %v", err)
	}
	if !slices.Equal(lb.Authorities(), readFile(t, dir+"/ca.crt")) {
		t.Error("an expired public.crt prevented the new ca.crt from being loaded")
	}
}

// sign returns a new certificate and its PEM encoding. The certificate is a CA unless name is "n1",
// and is self-signed if signer is nil.
func sign(t *testing.T, name string, days int, signer *tls.Certificate) (*tls.Certificate, []byte) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		DNSNames:              []string{name + ".node.dengine"},
		IsCA:                  name != "n1",
		BasicConstraintsValid: true,
		NotBefore:             start.AddDate(-1, 0, 0),
		NotAfter:              start.AddDate(0, 0, days),
	}
	own := &tls.Certificate{Leaf: template, PrivateKey: key}
	if signer == nil {
		signer = own
	}

	der, err := x509.CreateCertificate(rand.Reader, template, signer.Leaf, key.Public(), signer.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	return own, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// The warning refers to the first certificate in the chain to expire, no matter which file it is
// in.
func TestEarliestExpiryInCertificateChainIsReported(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		first                 string
		rootDays, issuingDays int
		issuerInCAFile        bool
	}{{"issuing", 900, 5, false}, {"issuing", 900, 5, true}, {"root", 5, 900, false}} {
		dir := t.TempDir()
		_, nextRoot := sign(t, "next root", 2000, nil)
		root, rootText := sign(t, "root", c.rootDays, nil)
		issuing, issuingText := sign(t, "issuing", c.issuingDays, root)
		leaf, leafText := sign(t, "n1", 700, issuing)
		key, err := x509.MarshalPKCS8PrivateKey(leaf.PrivateKey)
		if err != nil {
			t.Fatal(err)
		}

		if c.issuerInCAFile {
			rootText = append(rootText, issuingText...)
		} else {
			leafText = append(leafText, issuingText...)
		}
		writeFile(t, dir+"/ca.crt", nextRoot, rootText)
		writeFile(t, dir+"/node.crt", leafText)
		writeFile(t, dir+"/node.key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))

		want := `node.crt is valid until 2026-12-29T12:00:00Z, when the certificate "CN=` + c.first
		checkError(t, fmt.Sprintf("expiry warning with %+v", c), open(t, dir, certs.Node, fixedClock).Expiring(), want)
	}
}

// Nodes can share one certificate from a Kubernetes Secret if it has a wildcard or lists all their
// names.
func TestNodesCanShareCertificate(t *testing.T) {
	t.Parallel()
	for host, includesN3 := range map[string]bool{"all=*.node.dengine": true, "all=n1.node.dengine,n2.node.dengine": false} {
		dir, secret := issue(t, host), t.TempDir()
		issueAt(t, dir, start, false) // renewal must preserve the names
		copyPair(t, dir+"/all/node", secret+"/tls")
		writeFile(t, secret+"/ca.crt", readFile(t, dir+"/ca.crt"))
		n1, err := certs.OpenAs(secret, certs.Node, "n1", fixedClock, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}

		_, state, err := connect(t, n1.Client(certs.Node, "n2"), n1.Server())
		if err != nil {
			t.Errorf("%s: connect: %v", host, err)
		}

		kind, names := certs.Identify(&state)
		if kind != certs.Node {
			t.Errorf("%s: server identified the client as a %q, want %q", host, kind, certs.Node)
		}
		for name, want := range map[string]bool{"n1": true, "n3": includesN3} {
			if got := names.Contains(name); got != want {
				t.Errorf("%s: certificate valid for %s = %t, want %t", host, name, got, want)
			}
		}

		if _, _, err := connect(t, n1.Client(certs.Balancer, "n1"), n1.Server()); err == nil {
			t.Errorf("%s: a node was able to authenticate as a balancer", host)
		}
	}
}
