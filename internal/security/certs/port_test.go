package certs_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"go.uber.org/zap"
)

func TestClientAndServerNegotiateTLSOrPlaintext(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n1, _ := certs.ParseHost("n1")
	if _, err := certs.Issue(dir, time.Now(), false, n1); err != nil {
		t.Fatal(err)
	}
	store, err := certs.Open(dir+"/n1", certs.Node, time.Now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		client, server certs.Mode
		name, want     string // server name to verify, and the expected result
	}{
		{certs.Off, certs.Off, "n1", "plain"},
		{certs.Off, certs.Both, "n1", "plain"},
		{certs.Both, certs.Off, "n1", "plain"},
		{certs.Both, certs.Both, "n1", "node n1"},
		{certs.Both, certs.On, "n1", "node n1"},
		{certs.On, certs.Both, "n1", "node n1"},
		{certs.On, certs.On, "n1", "node n1"},
		{certs.Off, certs.On, "n1", "refused"},
		{certs.On, certs.Off, "n1", "refused"},
		{certs.Both, certs.Both, "n2", "refused"}, // a verification failure must not fall back to plaintext
	} {
		t.Run(fmt.Sprintf("%s to %s, %s", c.client, c.server, c.name), func(t *testing.T) {
			t.Parallel()
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer ln.Close()

			serverConfig, clientConfig := store.Server(), store.Client(certs.Node, c.name)
			if c.server == certs.Off {
				serverConfig = nil
			}
			if c.client == certs.Off {
				clientConfig = nil
			}

			go func() {
				for {
					conn, err := ln.Accept()
					if err != nil {
						return
					}
					go serveIdentity(conn, serverConfig, c.server)
				}
			}()

			conn, err := certs.Dial(context.Background(), clientConfig, c.client, func(ctx context.Context) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", ln.Addr().String())
			})
			got := "refused"
			if err == nil {
				defer conn.Close()
				_, _ = io.WriteString(conn, "x")
				if b, _ := io.ReadAll(conn); len(b) > 0 {
					got = string(b)
				}
			}

			if got != c.want {
				t.Errorf("result of TLS negotiation = %q (dial error: %v), want %q", got, err, c.want)
			}
		})
	}

	for mode, dir := range map[certs.Mode]string{"maybe": "x", certs.On: "", certs.Both: ""} {
		if _, err := mode.Resolve(dir); err == nil {
			t.Errorf("Mode(%q).Resolve(%q) succeeded, want an error", mode, dir)
		}
	}
	if m, err := certs.Mode("").Resolve("x"); m != certs.On || err != nil {
		t.Errorf("default TLS mode with certificates = %q, %v; want \"on\", nil", m, err)
	}
}

// serveIdentity waits for the client to send "x", then replies with the client's identity, or with
// "plain" if the connection is not encrypted.
func serveIdentity(raw net.Conn, config *tls.Config, mode certs.Mode) {
	defer raw.Close()
	_ = raw.SetDeadline(time.Now().Add(time.Minute))

	conn, err := certs.Accept(raw, config, mode)
	if err != nil {
		return
	}
	var b [1]byte
	if _, err := io.ReadFull(conn, b[:]); err != nil || b[0] != 'x' {
		return
	}

	reply := "plain"
	if tc, ok := conn.(tlsConn); ok {
		state := tc.ConnectionState()
		kind, names := certs.Identify(&state)
		reply = string(kind) + " " + names.String()
	}
	_, _ = io.WriteString(conn, reply)
}

type tlsConn interface{ ConnectionState() tls.ConnectionState }
