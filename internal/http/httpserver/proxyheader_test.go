package httpserver_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/test/harness"
)

const (
	headerV1    = "PROXY TCP4 192.0.2.1 10.0.0.1 40000 80\r\n"
	signatureV2 = "\r\n\r\n\x00\r\nQUIT\n"
	// headerV2 ends with an empty extension.
	headerV2       = signatureV2 + "\x21\x11\x00\x0f" + "\xc0\x00\x02\x01\x0a\x00\x00\x01\x9c\x40\x00\x50" + "\x04\x00\x00"
	clientAddr     = "192.0.2.1:40000"
	ipv6BlockBytes = 36 // two IPv6 addresses and two ports
)

// startBehindProxy starts a server that trusts proxies on localhost and responds with the client's
// address.
func startBehindProxy(t *testing.T, configure ...func(*testServer)) *testServer {
	t.Helper()
	l := httpserver.DefaultLimits()
	l.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	return startServer(t, l, append(configure, func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) { respond(x, x.Conn().RemoteAddr().String()) }
	})...)
}

// The address in a PROXY header replaces the proxy's own, with or without TLS, even if the header
// is fragmented.
func TestProxyProtocolHeaderSetsClientAddress(t *testing.T) {
	t.Parallel()
	cert, pool := selfSignedCert(t)
	s := startBehindProxy(t, func(s *testServer) { s.tls = &tls.Config{Certificates: []tls.Certificate{cert}} })
	ipv6Header := func(source string) string {
		return signatureV2 + "\x21\x21\x00\x24" + source + strings.Repeat("\x00", ipv6BlockBytes-20) + "\x9c\x40\x00\x50"
	}

	for name, tc := range map[string]struct{ header, client string }{
		"none":               {"", ""},
		"version 1, IPv4":    {headerV1, clientAddr},
		"version 1, IPv6":    {"PROXY TCP6 2001:db8::1 ::1 40000 80\r\n", "[2001:db8::1]:40000"},
		"version 1, unknown": {"PROXY UNKNOWN\r\n", ""},
		"version 2, IPv4":    {headerV2, clientAddr},
		"version 2, IPv6":    {ipv6Header("\x20\x01\x0d\xb8" + strings.Repeat("\x00", 11) + "\x01"), "[2001:db8::1]:40000"},
		"version 2, mapped":  {ipv6Header(strings.Repeat("\x00", 10) + "\xff\xff\xc0\x00\x02\x01"), clientAddr},
		"version 2, local":   {signatureV2 + "\x20\x00\x00\x00", ""},
	} {
		for _, size := range []int{1000, 3} {
			for _, encrypted := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s, %d-byte writes, TLS %t", name, size, encrypted), func(t *testing.T) {
					t.Parallel()
					proxy := s.dial(t)
					var parts []string
					for rest := tc.header; len(rest) > 0; rest = rest[min(size, len(rest)):] {
						parts = append(parts, rest[:min(size, len(rest))])
					}
					proxy.sendParts(parts...)

					var conn io.ReadWriter = proxy.TCPConn
					if encrypted {
						conn = tls.Client(proxy.TCPConn, &tls.Config{RootCAs: pool, ServerName: "x"})
					}
					want := tc.client
					if want == "" {
						want = proxy.LocalAddr().String()
					}

					in := bufio.NewReader(conn)
					for range 2 {
						if _, err := io.WriteString(conn, echoGet); err != nil {
							t.Fatal(err)
						}
						if err := checkBody(in, want); err != nil {
							t.Fatalf("requesting the client address: %v", err)
						}
					}
				})
			}
		}
	}

	together := s.dial(t)
	together.send(headerV1 + echoGet + echoGet)
	together.wantBodies(clientAddr, clientAddr)
}

// A PROXY header is rejected if it is malformed, follows another one or comes from an untrusted
// address.
func TestInvalidProxyProtocolHeaderIsRejected(t *testing.T) {
	t.Parallel()
	trusting, untrusting := startBehindProxy(t), startServer(t, smallLimits())
	for name, tc := range map[string]struct {
		*testServer
		header string
	}{
		"version 1 from untrusted peer":  {untrusting, headerV1},
		"version 2 from untrusted peer":  {untrusting, headerV2},
		"unknown from untrusted peer":    {untrusting, "PROXY UNKNOWN\r\n"},
		"before TLS from untrusted peer": {untrusting, headerV1 + "\x16\x03\x01"},
		"invalid address":                {trusting, "PROXY TCP4 x 10.0.0.1 40000 80\r\n"},
		"unterminated":                   {trusting, "PROXY " + strings.Repeat("a", 200)},
		"oversized":                      {trusting, signatureV2 + "\x21\x11\xff\xff"},
		"second header":                  {trusting, headerV1 + headerV1},
		"second header after unknown":    {trusting, "PROXY UNKNOWN\r\n|" + headerV1},
		"second header after local":      {trusting, signatureV2 + "\x20\x11\x00\x01a|" + headerV2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client := tc.dial(t)
			client.sendParts(strings.Split(tc.header, "|")...)

			got := client.readAll()
			wantPrefix(t, "response", got, "HTTP/1.1 400")
			wantContains(t, "response", got, "PROXY header")
		})
	}
}

func TestServerAcceptsProxyProtocolFromHAProxy(t *testing.T) {
	t.Parallel()
	binary, err := harness.LookPath("haproxy")
	if err != nil {
		harness.Skip(t, err)
	}

	s := startBehindProxy(t)
	dir, ports := t.TempDir(), harness.FreePorts(t, 2)
	config := "defaults\n mode tcp\n timeout connect 1m\n timeout client 1m\n timeout server 1m\n"
	for i, option := range []string{"send-proxy", "send-proxy-v2"} {
		config += fmt.Sprintf("listen %s\n bind %s\n server s %s %s\n", option, ports[i], s.addr, option)
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	harness.StartProcess(t, dir, binary, []string{"-f", file})

	for _, port := range ports {
		harness.WaitForPort(t, "HAProxy", port)
		c := (&testServer{addr: port}).dial(t)
		c.send(echoGet)
		c.wantBodies(c.LocalAddr().String())
	}
}

// Behind a trusted proxy, each client gets its own share of the connection limit.
func TestEachClientBehindProxyHasItsOwnConnectionLimit(t *testing.T) {
	t.Parallel()
	s := startBehindProxy(t)
	l := httpserver.DefaultLimits()
	// This allows 6 connections per address.
	l.Conns, l.TrustedProxies = 8, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	s.SetLimits(l)
	sendFrom := func(host int, request string) *client {
		c := s.dial(t)
		c.send(fmt.Sprintf("PROXY TCP4 192.0.2.%d 10.0.0.1 40000 80\r\n%s", host, request))
		return c
	}

	for range 6 { // keep them busy so that they can't be evicted
		sendFrom(1, waitGet)
	}
	for range 6 {
		<-s.blocked
	}

	for host, want := range map[int]int{1: 503, 2: 200} {
		sendFrom(host, echoGet).wantStatus(fmt.Sprintf("new connection from host %d", host), want)
	}

	for range 6 {
		s.release <- "done"
	}
}
