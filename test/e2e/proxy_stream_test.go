package e2e

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// quietPeriod is longer than any shipped proxy waits for an ordinary read.
const quietPeriod = 17 * time.Second

// A quietStream sends one line at once, and another after quietPeriod.
type quietStream struct {
	method string
	header http.Header
}

// The test is idle, so all proxies run side by side, regardless of -parallel.
func TestShippedProxiesKeepQuietStreams(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("waits for the proxies' timeouts")
	}
	streams := map[string]quietStream{
		"EventSource": {http.MethodGet, http.Header{"Accept": {"text/event-stream"}}},
		"POST":        {http.MethodPost, http.Header{"Accept": {"application/json, text/event-stream"}}},
		"WebSocket":   {http.MethodGet, http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}},
	}

	var proxies sync.WaitGroup
	for _, proxy := range shippedProxies() {
		proxies.Go(func() {
			t.Run(proxy.Name, func(t *testing.T) {
				received := make(map[string]chan struct{})
				for name := range streams {
					received["/"+name] = make(chan struct{})
				}
				_, url := proxy.startBefore(t, func(w http.ResponseWriter, r *http.Request) {
					if first, ok := received[r.URL.Path]; ok {
						serveQuietStream(t, w, r, first)
					}
				})

				var clients sync.WaitGroup
				for name, stream := range streams {
					clients.Go(func() { t.Run(name, func(t *testing.T) { stream.follow(t, url+"/"+name, received["/"+name]) }) })
				}
				clients.Wait()
			})
		})
	}
	proxies.Wait()
}

// serveQuietStream starts its quiet period once the client has the first line, so a proxy must not hold that back.
func serveQuietStream(t *testing.T, w http.ResponseWriter, r *http.Request, received <-chan struct{}) {
	out := io.Writer(w)
	control := http.NewResponseController(w)
	if r.Header.Get("Upgrade") == "websocket" {
		conn, _, err := control.Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		out = conn
		io.WriteString(out, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\nfirst\n")
	} else {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(out, "first\n")
		control.Flush()
	}

	select {
	case <-received:
		<-time.After(quietPeriod)
		io.WriteString(out, "second\n")
	case <-t.Context().Done():
	}
}

// follow reads both lines, and closes received after the first.
func (s quietStream) follow(t *testing.T, url string, received chan<- struct{}) {
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, s.method, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header = s.header.Clone()
	req.Header.Set("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==") // HAProxy checks the handshake

	resp, err := (&http.Transport{DisableCompression: true}).RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if req.Header.Get("Upgrade") != "" && resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("status = %d, want 101", resp.StatusCode)
	}

	lines := bufio.NewReader(resp.Body)
	if line, err := lines.ReadString('\n'); line != "first\n" {
		t.Fatalf("first line = %q, %v", line, err)
	}
	close(received)
	if line, err := lines.ReadString('\n'); line != "second\n" {
		t.Errorf("line after the quiet period = %q, %v", line, err)
	}
}
