package noretry

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/test/harness"
)

func TestWriteOutcomeIsDerivedFromResponseOrError(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		r    Response
		err  error
		want Outcome
	}{
		{r: Response{Status: 200}, want: Acked},
		{r: Response{Status: 503, Outcome: "not-applied"}, want: NotApplied},
		{r: Response{Status: 502, Outcome: "unknown"}, want: Unknown},
		{r: Response{Status: 503}, want: Unknown},
		{err: io.EOF, want: Unknown},
		{err: fmt.Errorf("%w: refused", ErrNotSent), want: NotApplied},
	} {
		if got := Classify(tt.r, tt.err); got != tt.want {
			t.Errorf("Classify(%+v, %v) = %d, want %d", tt.r, tt.err, got, tt.want)
		}
	}
}

// A request must not fail just because the server has closed an idle connection.
func TestClosedIdleConnectionIsNotReused(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*httptest.Server){
		"plain": (*httptest.Server).Start,
		"tls":   (*httptest.Server).StartTLS,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conns := make(chan net.Conn, 1)
			srv := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			srv.Config.ConnState = func(c net.Conn, state http.ConnState) {
				if state == http.StateIdle {
					conns <- c
				}
			}
			start(srv)
			defer srv.Close()

			c := Client{Addr: srv.Listener.Addr().String(), Timeout: time.Minute}
			defer c.Close()
			if name == "tls" {
				c.TLS = srv.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
				c.TLS.ServerName = "example.com"
			}

			for range 20 {
				resp, err := c.Do(http.MethodPut, "/", nil)
				if err != nil {
					t.Fatalf("PUT: %v", err)
				}
				if resp.Status != 200 {
					t.Fatalf("PUT: status = %d, want 200", resp.Status)
				}
				if len(c.idle) != 1 {
					t.Fatalf("client has %d idle connections after a request, want 1", len(c.idle))
				}

				(<-conns).Close()
				harness.Eventually(t, "the connection to close", func() error {
					if !sock.IsClosed(c.idle[0].tcp) {
						return errors.New("the connection is still open")
					}
					return nil
				})
			}
		})
	}
}

func TestFailureReasonOmitsServerAddress(t *testing.T) {
	t.Parallel()
	c := Client{Addr: "127.0.0.1:1", Timeout: time.Minute} // nothing listens on this port
	_, err := c.Do(http.MethodGet, "/", nil)

	if !errors.Is(err, ErrNotSent) {
		t.Errorf("request to a closed port: error = %v, want ErrNotSent", err)
	}
	if got, want := Reason(Response{}, err), "connection refused"; got != want {
		t.Errorf("failure reason for a closed port = %q, want %q", got, want)
	}
}

// Otherwise a benchmark's clients would connect during each failover, and their handshakes would
// count towards its length.
func TestSpreadKeepsAllConnectionsInUse(t *testing.T) {
	t.Parallel()
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RemoteAddr) }))
	defer srv.Close()
	c := Client{Addr: srv.Listener.Addr().String(), Timeout: time.Minute, Spread: 3}
	defer c.Close()

	uses := map[string]int{}
	for range 3 * c.Spread {
		resp, err := c.Do(http.MethodGet, "/", nil)
		if err != nil {
			t.Fatal(err)
		}
		uses[string(resp.Body)]++
	}

	for addr, n := range uses {
		if n != 3 {
			t.Errorf("the connection from %s carried %d of 9 requests, want 3", addr, n)
		}
	}
}
