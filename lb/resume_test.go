package lb_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/lb"
)

// Each client's POST needs a new backend connection, but only the first needs a full handshake.
func TestConnectionsToServiceResumeTLSSessions(t *testing.T) {
	t.Parallel()
	dir, serverTLS := issueCerts(t)
	server := serverTLS("n1")
	addr := tcpBackend(t, func(c net.Conn, _ *bufio.Reader) {
		conn := tls.Server(c, server)
		if _, _, err := readRequest(bufio.NewReader(conn)); err == nil {
			fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\nResumed: %t\r\nContent-Length: 0\r\n\r\n", conn.ConnectionState().DidResume)
		}
	})

	cfg := serviceConfig(t, addr)
	cfg.Backends = []lb.Backend{{HTTP: "https://" + addr, Health: cfg.Backends[0].Health}}
	cfg.Certs, cfg.TLS = filepath.Join(dir, "lb"), "off"
	bal := startBalancer(t, cfg)

	for _, want := range []string{"false", "true", "true"} {
		wantHeader(t, do(t, client(t), "POST", bal.url("/"), "a"), "Resumed", want)
	}
}
