package server_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/test/harness"
)

// A tokenNode is a node with two tokens that allow everything.
type tokenNode struct {
	*clustertest.Client
	adminAddr     string
	kept, revoked string // Authorization headers
	file          string
}

func startTokenNode(t *testing.T, setup func(*server.Server)) *tokenNode {
	t.Helper()
	const all = " read: write: admin route:/"
	file, secrets := clustertest.TokensFile(t, "kept"+all, "revoked"+all)
	n := &tokenNode{
		adminAddr: harness.FreePorts(t, 1)[0],
		kept:      "Authorization: Bearer " + secrets[0],
		revoked:   "Authorization: Bearer " + secrets[1],
		file:      file,
	}

	cfg := clustertest.SingleNodeConfig(t)
	cfg.Tokens, cfg.AdminListen = file, n.adminAddr
	n.Client = openReady(t, cfg, server.Config{Listen: "127.0.0.1:0", HealthListen: "127.0.0.1:0", Setup: setup})
	return n
}

func openReady(t *testing.T, cfg engine.Config, ports server.Config) *clustertest.Client {
	t.Helper()
	s, err := server.Open(cfg, ports, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })

	if err := s.Node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return clustertest.NewClient(t, s)
}

// revoke deletes the second token's line and reloads the file.
func (n *tokenNode) revoke() {
	n.T.Helper()
	text, err := os.ReadFile(n.file)
	if err != nil {
		n.T.Fatal(err)
	}
	first, _, _ := strings.Cut(string(text), "\n")
	if err := os.WriteFile(n.file, []byte(first+"\n"), 0o600); err != nil {
		n.T.Fatal(err)
	}
	if err := n.Node.Security().Tokens.Reload(); err != nil {
		n.T.Fatal(err)
	}
}

// sendHead writes a request line and headers to conn.
func sendHead(t *testing.T, conn net.Conn, lines ...string) {
	t.Helper()
	if _, err := io.WriteString(conn, strings.Join(lines, "\r\n")+"\r\nHost: localhost\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
}

func readHead(t *testing.T, conn net.Conn) *http.Response {
	t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

func TestRevocationEndsOpenRequestsToRoutes(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		head  string
		start func(http.ResponseWriter) io.Writer
	}{
		"stream":          {"GET /feed HTTP/1.1", startStream},
		"HTTP/1.0 stream": {"GET /feed HTTP/1.0", startStream},
		"upload":          {"POST /feed HTTP/1.1\r\nContent-Length: 10", startStream},
		"long poll":       {"GET /feed HTTP/1.1", func(w http.ResponseWriter) io.Writer { return w }},
		"hijacked":        {"GET /feed HTTP/1.1", hijack},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			started, revoked := make(chan bool), make(chan bool)
			n := startTokenNode(t, func(s *server.Server) {
				s.Routes.Handle("/feed", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					out := tt.start(w)
					started <- true
					<-revoked // a handler need not watch its context
					_, _ = io.WriteString(out, "news")
					if conn, ok := out.(net.Conn); ok {
						conn.Close()
					}
				}))
			})

			conns := make(map[string]net.Conn)
			for _, token := range []string{n.kept, n.revoked} {
				conns[token] = clustertest.Dial(t, n.Addr())
				sendHead(t, conns[token], tt.head, token, "Connection: close")
				harness.Receive(t, "the handler to start", started)
			}
			n.revoke()
			close(revoked)

			got, err := io.ReadAll(conns[n.revoked])
			if strings.Contains(string(got), "news") {
				t.Errorf("the revoked token received %q", got)
			}
			if !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("reading with the revoked token: error = %v, want a reset", err)
			}
			if got, err := io.ReadAll(conns[n.kept]); !strings.Contains(string(got), "news") {
				t.Errorf("the other token received %q (error: %v), want the news", got, err)
			}
		})
	}
}

func startStream(w http.ResponseWriter) io.Writer {
	w.(http.Flusher).Flush()
	return w
}

func hijack(w http.ResponseWriter) io.Writer {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return io.Discard
	}
	return conn
}

// A proxy uses one connection for many clients.
func TestRevocationSparesConnectionWhoseRequestIsOver(t *testing.T) {
	t.Parallel()
	n := startTokenNode(t, func(s *server.Server) {
		s.Routes.Handle("/", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	})
	conn := clustertest.Dial(t, n.Addr())
	get := func(token string) int {
		sendHead(t, conn, "GET / HTTP/1.1", token)
		return readHead(t, conn).StatusCode
	}

	get(n.revoked)
	get(n.kept)
	n.revoke()
	if status := get(n.kept); status != http.StatusOK {
		t.Errorf("status = %d, want 200", status)
	}
}

func TestRevocationEndsBackupDownload(t *testing.T) {
	t.Parallel()
	n := startTokenNode(t, nil)
	for i := range 32 { // more than the sockets can buffer
		if resp := n.Do("PUT", fmt.Sprint("/kv/", i), strings.Repeat("x", 512<<10), n.kept); resp.Status != http.StatusOK {
			t.Fatalf("write: %d %s", resp.Status, resp.Body)
		}
	}

	downloads := make(map[string]*http.Response)
	for _, token := range []string{n.kept, n.revoked} {
		conn := clustertest.Dial(t, n.adminAddr)
		sendHead(t, conn, "GET "+admin.PathBackup+" HTTP/1.1", token)
		downloads[token] = readHead(t, conn)
	}
	n.revoke()

	if size, err := io.Copy(io.Discard, downloads[n.revoked].Body); err == nil {
		t.Errorf("the revoked token downloaded all %d bytes", size)
	}
	if _, err := io.Copy(io.Discard, downloads[n.kept].Body); err != nil {
		t.Errorf("download with the other token: %v", err)
	}
}

func TestRevocationEndsWaitForLock(t *testing.T) {
	t.Parallel()
	n := startTokenNode(t, nil)
	first := n.Do("PUT", "/kv/lock", "first holder", n.kept).Header.Get("Etag")
	n.Do("PUT", "/kv/lock", "second holder", n.kept)

	conn := clustertest.Dial(t, n.Addr())
	sendHead(t, conn, "GET /kv/lock?wait=25s&queue=20ms HTTP/1.1", n.revoked, "If-None-Match: "+first)
	harness.Until(t, "the poll to be authorized", func() bool {
		return strings.Contains(n.Do("GET", n.Health("/metrics"), "").Body, `dengine_token_checks_total{token="revoked"} 1`)
	})
	n.revoke()

	_ = conn.SetReadDeadline(time.Now().Add(20 * time.Second)) // before the poll would end by itself
	if status := readHead(t, conn).StatusCode; status != http.StatusUnauthorized {
		t.Errorf("status = %d, want 401", status)
	}
}
