package certs_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"go.uber.org/zap"
)

// startSessionServer starts a server that tells each client its name, and whether it resumed a session.
func startSessionServer(t *testing.T, dir string, version uint16) string {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(dir+"/node.crt", dir+"/node.key")
	if err != nil {
		t.Fatal(err)
	}
	config := &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequestClientCert, MaxVersion: version, Time: fixedClock}
	ln, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		t.Fatal(err)
	}

	var wg sync.WaitGroup
	t.Cleanup(func() { _ = ln.Close(); wg.Wait() })
	wg.Go(func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			if conn := c.(*tls.Conn); conn.Handshake() == nil {
				_, names := certs.Identify(new(conn.ConnectionState()))
				fmt.Fprintf(conn, "name=%s resumed=%t", names, conn.ConnectionState().DidResume)
			}
			_ = c.Close()
		}
	})
	return ln.Addr().String()
}

func TestSessionsAreResumedUntilCertificatesChange(t *testing.T) {
	t.Parallel()
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			t.Parallel()
			issued, dir := issue(t, "n1", "n2", "n3"), t.TempDir()
			addr := startSessionServer(t, issued+"/n3", version)
			writeFile(t, dir+"/ca.crt", readFile(t, issued+"/ca.crt"))
			now := start
			store, err := certs.OpenForBackends(dir, func() time.Time { return now }, zap.NewNop())
			if err != nil {
				t.Fatal(err)
			}

			var sessions certs.Sessions
			visit := func() (string, error) {
				if err := store.Reload(); err != nil {
					t.Fatal(err)
				}
				c, err := certs.Dial(t.Context(), sessions.Resume(store.HostClient("localhost")), certs.On,
					func(context.Context) (net.Conn, error) { return net.Dial("tcp", addr) })
				if err != nil {
					return "", err
				}
				defer c.Close()
				text, err := io.ReadAll(c)
				return string(text), err
			}

			for _, step := range []struct {
				what   string
				change func()
				name   string
			}{
				{"starting", func() {}, ""},
				{"adding backend.crt", func() { copyPair(t, issued+"/n1/node", dir+"/backend") }, "n1"},
				{"replacing it", func() { copyPair(t, issued+"/n2/node", dir+"/backend") }, "n2"},
				{"a minute", func() { now = now.Add(time.Minute) }, "n2"},
				{"removing it", func() { _, _ = os.Remove(dir+"/backend.crt"), os.Remove(dir+"/backend.key") }, ""},
			} {
				step.change()
				for _, resumed := range []bool{false, true} {
					got, err := visit()
					if want := fmt.Sprintf("name=%s resumed=%t", step.name, resumed); got != want {
						t.Errorf("after %s: the server saw %q (error: %v), want %q", step.what, got, err, want)
					}
				}
			}

			sessions.Suspend()
			for range 2 {
				if got, err := visit(); got != "name= resumed=false" {
					t.Errorf("after Suspend: the server saw %q (error: %v), want a full handshake", got, err)
				}
			}

			now = now.Add(time.Minute)
			if _, err := visit(); err != nil { // so that the next visit has a session
				t.Fatal(err)
			}
			writeFile(t, dir+"/ca.crt", readFile(t, issue(t, "n1")+"/ca.crt"))
			_, err = visit()
			checkError(t, "after removing the server's CA", err, "unknown authority")
		})
	}
}
