package lb_test

import (
	"bufio"
	"io"
	"net"
	"testing"
)

// If a client disconnects before its tunnel or streamed response starts, the backend connection
// must be closed so that it does not block shutdown.
func TestBalancerHangsUpOnBackendIfClientLeavesEarly(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ request, response string }{
		"upgrade": {
			"GET /ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
			"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
		},
		"chunks to an HTTP/1.0 client": {
			"GET /s HTTP/1.0\r\nHost: x\r\n\r\n",
			"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			arrived, disconnected := make(chan struct{}), make(chan struct{})
			addr := rawBackend(t, func(conn net.Conn, r *bufio.Reader) {
				for {
					req, _, err := readRequest(r)
					if err != nil {
						return
					}
					if req.URL.Path == "/small" {
						_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
						continue
					}

					arrived <- struct{}{}
					<-disconnected
					_, _ = io.WriteString(conn, tt.response)
					_, _ = io.Copy(io.Discard, r)
					return
				}
			})

			cfg := serviceConfig(t, addr)
			cfg.BackendTimeout = 3 * waitTimeout // long enough that it cannot hide a leak
			bal := startBalancer(t, cfg)
			bal.waitForView(t, 1, addr)

			for range 5 {
				conn := dial(t, bal.Addr())
				write(t, conn, "GET /small HTTP/1.1\r\nHost: x\r\n\r\n"+tt.request)
				<-arrived
				if err := conn.(*net.TCPConn).SetLinger(0); err != nil {
					t.Fatal(err)
				}
				_ = conn.Close()
				disconnected <- struct{}{}
			}

			eventually(t, "the backend connections to close", func() bool {
				s := bal.Status()
				return s.Backends[0].Connections <= 1 && s.Clients.Open == 0
			})

			bal.stop()
			bal.waitForExit(t)
			if bal.err != nil {
				t.Errorf("Run() = %v, want nil", bal.err)
			}
		})
	}
}
