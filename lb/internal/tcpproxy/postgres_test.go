package tcpproxy

import (
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"
)

// Each script lists what the two sides of an encrypted session do, after which the client closes first.
func TestTerminatedSessionIsRecognisedThroughTLS(t *testing.T) {
	t.Parallel()
	issuer := httptest.NewTLSServer(nil)
	defer issuer.Close()

	for script, want := range map[string]bool{
		"server:FATAL server:alert client:alert":              true, // libpq waits for the end of TLS
		"server:FATAL client:alert":                           true,
		"server:ready client:leave client:alert":              false,
		"server:ready client:leave server:alert client:alert": false,
	} {
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			l := &link{isPostgres: true, guard: new(shutdownGuard), start: time.Now().Add(-time.Second / 2)}
			clientConfig := issuer.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
			clientConfig.ServerName, clientConfig.MaxVersion = "example.com", version
			client, server := relayTLS(t, l, clientConfig, issuer.TLS)

			for step := range strings.FieldsSeq(script) {
				side, text, _ := strings.Cut(step, ":")
				from, to := client, server
				if side == "server" {
					from, to = server, client
				}

				if text == "alert" {
					_ = from.CloseWrite() // the read shows any error
				} else {
					_, _ = io.WriteString(from, text)
				}
				if _, err := to.Read(make([]byte, 16)); err != nil && !errors.Is(err, io.EOF) {
					t.Fatalf("%s: %s: %v", script, step, err)
				}
			}

			l.setCloseReason(ByClient)
			if got := l.wasTerminated(); got != want {
				t.Errorf("%s with %s: wasTerminated = %t, want %t", script, tls.VersionName(version), got, want)
			}
		}
	}
}

// relayTLS returns both ends of a TLS session that l forwards until the test ends.
func relayTLS(t *testing.T, l *link, clientConfig, serverConfig *tls.Config) (client, server *tls.Conn) {
	t.Helper()
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)

	clientEnd, clientSide := tcpPair(t)
	serverSide, serverEnd := tcpPair(t)
	l.client, l.server, l.duplex = clientSide, serverSide, newDuplex(clientSide, serverSide)
	wg.Go(func() { l.forward(clientIndex) })
	wg.Go(func() { l.forward(serverIndex) })

	client, server = tls.Client(clientEnd, clientConfig), tls.Server(serverEnd, serverConfig)
	done := make(chan error, 1)
	wg.Go(func() { done <- server.Handshake() })
	if err := errors.Join(client.Handshake(), <-done); err != nil {
		t.Fatal(err)
	}
	return client, server
}
