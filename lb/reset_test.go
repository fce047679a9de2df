package lb_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
)

const switchingProtocols = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"

// A cut upload or download must not look complete.
func TestResetReachesTheOtherSide(t *testing.T) {
	t.Parallel()
	for mode, open := range map[string]func(*testing.T) (client, server net.Conn){"tcp": openTCPLink, "tunnel": openTunnel} {
		for _, direction := range []string{"upload", "download"} {
			t.Run(mode+"/"+direction, func(t *testing.T) {
				t.Parallel()
				sender, receiver := open(t)
				if direction == "download" {
					sender, receiver = receiver, sender
				}

				write(t, sender, "half")
				_ = sender.(*net.TCPConn).SetLinger(0)
				_ = sender.Close()

				got, err := io.ReadAll(receiver)
				wantEqual(t, "data", string(got), "half")
				if !errors.Is(err, syscall.ECONNRESET) {
					t.Errorf("the stream ended with %v, want a reset", err)
				}
			})
		}
	}
}

// openTCPLink returns both ends of a connection through a balancer with --tcp.
func openTCPLink(t *testing.T) (client, server net.Conn) {
	t.Helper()
	accepted := make(chan net.Conn, 1)
	db := startDB(t, "a", 200, 503)
	db.addr = tcpBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, err := r.ReadString('\n'); err == nil { // not a check of the port
			accepted <- c
			<-t.Context().Done()
		}
	})

	client = dial(t, startTCP(t, nil, db).Addr())
	write(t, client, "hello\n")
	return client, <-accepted
}

// openTunnel returns both ends of an upgraded connection through a balancer.
func openTunnel(t *testing.T) (client, server net.Conn) {
	t.Helper()
	accepted := make(chan net.Conn, 1)
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, _, err := readRequest(r); err == nil {
			_, _ = io.WriteString(c, switchingProtocols)
			accepted <- c
			<-t.Context().Done()
		}
	})
	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	client = dial(t, bal.Addr())
	write(t, client, "GET /ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	resp, err := http.ReadResponse(bufio.NewReader(client), nil)
	if err != nil {
		t.Fatal(err)
	}
	wantEqual(t, "status", resp.StatusCode, http.StatusSwitchingProtocols)
	return client, <-accepted
}
