package lb_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/lb"
	"golang.org/x/sys/unix"
)

// At the connection limit, the longest-idle connection is evicted, even if it has sent a partial
// request. Active connections are left alone.
func TestIdleClientsAreEvictedAtConnectionLimit(t *testing.T) {
	t.Parallel()
	addr := cannedBackend(t, nil)
	bal := startServiceBalancer(t, addr, func(cfg *lb.Config) { cfg.Limits.Conns = 8 }) // at most 6 per client address

	active := dial(t, bal.Addr())
	idle := map[string]net.Conn{}
	for _, name := range []string{"silent", "used", "partial headers", "partial body", "partial headers, used"} {
		idle[name] = dial(t, bal.Addr())
		if strings.HasSuffix(name, "used") {
			warmUp(t, idle[name])
		}
	}
	write(t, idle["partial headers"], "GET / HTTP/1.1\r\nHost:")
	write(t, idle["partial headers, used"], "GET / HTTP/1.1\r\nHost:")
	write(t, idle["partial body"], "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nabc")

	for range 10 {
		warmUp(t, active)
		for range 2 {
			warmUp(t, dialWith(t, uniqueDialer(t), bal.Addr()))
			warmUp(t, active)
		}
	}

	for name, c := range idle {
		if _, err := io.Copy(io.Discard, c); err != nil && !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("reading from idle connection (%s): got %v, want a closed connection", name, err)
		}
	}
	clients := bal.Status().Clients
	wantEqual(t, "rejected connections", clients.Rejected, 0)
	wantAtLeast(t, "evicted connections", clients.Evicted, uint64(len(idle)))
}

// Connections that are waiting for a response are never evicted. The new client is rejected
// instead.
func TestBusyClientsAreNotEvicted(t *testing.T) {
	t.Parallel()
	arrived, unblock := make(chan struct{}), make(chan struct{})
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			if req, _, err := readRequest(r); err != nil {
				return
			} else if req.URL.Path == "/wait" {
				arrived <- struct{}{}
				<-unblock
			}
			_, _ = io.WriteString(c, okResponse)
		}
	})
	bal := startServiceBalancer(t, addr, func(cfg *lb.Config) { cfg.Limits.Conns = 2 })

	fresh, used := dial(t, bal.Addr()), dial(t, bal.Addr())
	warmUp(t, used)
	const wait = "GET /wait HTTP/1.1\r\nHost: x\r\n\r\n"
	for _, c := range []net.Conn{fresh, used} {
		write(t, c, wait)
		<-arrived
	}

	got := sendRaw(t, bal.Addr(), plainGet)
	if !strings.HasPrefix(got, "HTTP/1.1 503") || !strings.Contains(got, `"too_many_connections"`) {
		t.Errorf("the new client got %q, want 503 too_many_connections", got)
	}
	resp, err := http.ReadResponse(bufio.NewReader(strings.NewReader(got)), nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(resp.Body); err != nil {
		t.Errorf("reading the body of the 503 response: %v", err)
	}

	close(unblock)
	for _, c := range []net.Conn{fresh, used} {
		if resp := readResponse(t, bufio.NewReader(c), http.MethodGet); resp.status != http.StatusOK {
			t.Errorf("client with a request in flight: got %+v, want status 200", resp)
		}
	}
}
