// Package crosstalk tests that a client never receives any part of a response meant for another client.
package crosstalk

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// tagPrefix marks the start of a tag. It is followed by the connection number and the request
// number.
const tagPrefix = "~"

// A requestKind is a template for a request and its expected response. "TAG" is replaced by the
// request's unique tag.
type requestKind struct {
	head      string // method, target and any headers other than Host
	body      string
	status    int
	want      string // expected body, or a substring of it for error responses
	truncated bool   // the response is expected to be cut short
}

var (
	largeBody = strings.Repeat("TAG", largeBodyTags)
	kinds     = map[string]requestKind{
		"write":       {head: "PUT /kv/TAG", body: "TAG", status: 200, want: "{}\n"},
		"large write": {head: "PUT /kv/TAG", body: largeBody, status: 200, want: "{}\n"},
		"read":        {head: "GET /kv/TAG", status: 404, want: "not_found"},
		"long poll":   {head: "GET /kv/TAG?wait=20ms", status: 404, want: "not_found"},
		"rejected":    {head: "PUT /kv/TAG?TAG=1", body: largeBody, status: 400, want: "TAG"},
		"transaction": {head: "POST /tx/TAG", body: "TAG", status: 200, want: "TAG"},
		"download":    {head: "GET /file/TAG", status: 200, want: largeBody},
		"head":        {head: "HEAD /file/TAG", status: 200},
		"echo":        {head: "POST /echo/TAG", body: largeBody, status: 200, want: largeBody},
		"surplus":     {head: "GET /surplus/TAG", status: 200, want: "TAG"},
		"no content":  {head: "GET /nothing/TAG", status: 204},
		"late read":   {head: "POST /late/TAG", body: largeBody, status: 200, want: "TAG"},
		"short":       {head: "GET /short/TAG", status: 200, want: "TAG", truncated: true},
		"panic":       {head: "GET /panic/TAG", status: 200, want: largeBody, truncated: true},
	}
	kindNames = slices.Sorted(maps.Keys(kinds))
)

// request serialises a request with the given tag, randomly choosing whether to use chunked
// encoding.
func (k requestKind) request(tag string) string {
	line, headers, _ := strings.Cut(strings.ReplaceAll(k.head, "TAG", tag)+"\r\n", "\r\n")
	head := line + " HTTP/1.1\r\nHost: localhost\r\nX-Request-Id: " + tag[1:] + "\r\n" + headers
	body := strings.ReplaceAll(k.body, "TAG", tag)

	switch {
	case body == "":
		return head + "\r\n"
	case rand.N(2) == 0:
		return fmt.Sprintf("%sTransfer-Encoding: chunked\r\n\r\n%016x\r\n%s\r\n0\r\n\r\n", head, len(body), body)
	}
	return fmt.Sprintf("%sContent-Length: %d\r\n\r\n%s", head, len(body), body)
}

// traffic generates random requests and verifies the responses.
type traffic struct {
	t     *testing.T
	addrs []string
	tls   *tls.Config

	mu          sync.Mutex
	connections int
	correct     map[string]int // number of correct responses per request kind
}

// runConnection sends pipelined requests on a new connection, sometimes truncating them or
// half-closing the connection. Injected faults can break the connection at any point.
func (tr *traffic) runConnection() {
	tr.mu.Lock()
	tr.connections++
	prefix := fmt.Sprintf("%s%06d.", tagPrefix, tr.connections)
	tr.mu.Unlock()

	c, err := net.Dial("tcp", tr.addrs[rand.N(len(tr.addrs))])
	if err != nil {
		return
	}
	defer c.Close()
	if rand.N(4) == 0 { // use TLS sparingly, as handshakes are slow under the race detector
		c = tls.Client(c, tr.tls)
	}

	var names []string
	var pipeline string
	for i := range 1 + rand.N(5) {
		names = append(names, kindNames[rand.N(len(kindNames))])
		pipeline += kinds[names[i]].request(fmt.Sprint(prefix, i))
	}

	closeMode := rand.N(6)
	if closeMode == 0 {
		pipeline = pipeline[:rand.N(len(pipeline))]
	}
	go func() {
		_, _ = io.WriteString(c, pipeline)
		if closeMode <= 1 {
			_ = c.(interface{ CloseWrite() error }).CloseWrite()
		}
	}()
	if closeMode == 2 { // disconnect without reading the last response
		names = names[:len(names)-1]
	}

	var received bytes.Buffer
	in := bufio.NewReader(io.TeeReader(c, &received))
	for i, name := range names {
		// This must be shorter than the server's idle timeout, which would otherwise mask a lost
		// request.
		_ = c.SetDeadline(time.Now().Add(harness.WaitTimeout))
		if !tr.check(in, name, fmt.Sprint(prefix, i), closeMode == 0) {
			break
		}
	}

	// Look for other connections' tags, allowing for tags that are cut short by a chunk boundary or
	// EOF.
	for _, rest := range strings.Split(received.String(), tagPrefix)[1:] {
		got, _, _ := strings.Cut(tagPrefix+rest[:min(len(rest), len(prefix)-1)], "\r")
		if !strings.HasPrefix(prefix, got) {
			tr.t.Errorf("connection %s received data meant for connection %s; requests sent: %q", prefix, got, names)
			return
		}
	}
}

// check reads and verifies one response. It reports whether more responses can follow.
func (tr *traffic) check(in *bufio.Reader, name, tag string, maybeTruncated bool) bool {
	k := kinds[name]
	method, _, _ := strings.Cut(k.head, " ")
	resp, err := http.ReadResponse(in, &http.Request{Method: method})
	if err != nil {
		closed := errors.As(err, new(*net.OpError)) || errors.Is(err, io.ErrUnexpectedEOF)
		if !closed || errors.Is(err, os.ErrDeadlineExceeded) {
			tr.t.Errorf("reading the response to %s request %s: %v", name, tag, err)
		}
		return false
	}

	body, err := io.ReadAll(resp.Body)
	want := strings.ReplaceAll(k.want, "TAG", tag)
	gotTag := resp.Header.Get("Tag")
	isFault := gotTag == "" && (resp.StatusCode >= 500 || (maybeTruncated && resp.StatusCode == 400))

	var ok bool
	switch {
	case isFault:
		return err == nil && !resp.Close
	case resp.StatusCode != k.status || (gotTag != "" && gotTag != tag):
	case k.status >= 400:
		ok = err != nil || strings.Contains(string(body), want)
	case err != nil:
		ok = strings.HasPrefix(want, string(body)) && !errors.Is(err, os.ErrDeadlineExceeded)
	default:
		ok = string(body) == want && !k.truncated
	}
	if name == "head" && resp.ContentLength != int64(len(tag)*largeBodyTags) {
		ok = false
	}
	if !ok {
		tr.t.Errorf("%s request %s: got status %d, body %.80q, read error %v, headers %v; want status %d, body %.80q",
			name, tag, resp.StatusCode, body, err, resp.Header, k.status, want)
	}

	if (err != nil) == k.truncated {
		tr.mu.Lock()
		tr.correct[name]++
		tr.mu.Unlock()
	}
	return ok && err == nil && !resp.Close
}

// waitForEachKind waits until every kind of request has received two more correct responses.
func (tr *traffic) waitForEachKind() {
	tr.mu.Lock()
	clear(tr.correct)
	tr.mu.Unlock()
	harness.Until(tr.t, "correct responses of each kind", func() bool {
		tr.mu.Lock()
		defer tr.mu.Unlock()
		return tr.t.Failed() || !slices.ContainsFunc(kindNames, func(name string) bool { return tr.correct[name] < 2 })
	})
}

// startBalancer starts an in-process balancer that connects to the nodes over TLS, and returns its
// address.
func startBalancer(t *testing.T, c *harness.Cluster) string {
	t.Helper()
	if _, err := certs.Issue(c.Certs, time.Now(), false, certs.Host{Kind: certs.Balancer, Name: "lb"}); err != nil {
		t.Fatal(err)
	}

	cfg := lb.DefaultConfig()
	cfg.Listen = "127.0.0.1:0"
	cfg.AdminListen = "127.0.0.1:0"
	cfg.Certs = filepath.Join(c.Certs, "lb")
	cfg.TLS = string(certs.Both)
	cfg.Backends = nil
	for _, p := range c.Nodes {
		cfg.Backends = append(cfg.Backends, lb.Backend{ID: p.Name, HTTP: p.HTTP, Health: p.Health})
	}

	b, err := lb.New(cfg, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() { _ = b.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	return b.Addr()
}

// Send a mix of requests to the balancer and the nodes while killing leaders. Every response must
// either match its request or be an error, and no connection may see another connection's tag.
func TestResponsesNeverLeakBetweenClients(t *testing.T) {
	programs := t.TempDir()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(self, filepath.Join(programs, "dengine-node")); err != nil {
		t.Fatal(err)
	}

	c := harness.Start(t, harness.Options{Programs: programs, NoLB: true, TLS: true, NodeArgs: []string{"--kv-api"}})
	lbAddr := startBalancer(t, c)
	tr := &traffic{t: t, addrs: slices.Repeat([]string{lbAddr}, 6), tls: c.TLS, correct: make(map[string]int)}
	for _, p := range c.Nodes {
		tr.addrs = append(tr.addrs, p.HTTP)
	}

	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	for range 8 {
		clients.Go(func() {
			for tick := time.Tick(100 * time.Millisecond); ctx.Err() == nil && !t.Failed(); <-tick {
				tr.runConnection()
			}
		})
	}

	for range 2 {
		tr.waitForEachKind()
		leader := c.Leader()
		leader.Kill()
		leader.Start()
		c.WaitReady()
	}
	tr.waitForEachKind()

	cancel()
	clients.Wait()
	t.Logf("%d connections", tr.connections)
}
