package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// caddyCluster is Caddy in front of fake nodes that record the complete writes to /kv/a.
type caddyCluster struct {
	frontend string
	noLeader atomic.Bool
	checks   atomic.Int32 // requests to the health ports
	writes   atomic.Int32
}

func startCaddyCluster(t *testing.T) *caddyCluster {
	t.Helper()
	cc := new(caddyCluster)
	c := harness.Prepare(t, harness.Options{NoLB: true}) // only used to allocate ports
	for _, p := range c.Nodes {
		serve(t, p.Health, func(w http.ResponseWriter, _ *http.Request) {
			cc.checks.Add(1)
			w.Header().Set("Dengine-Node", p.Name)
			if cc.noLeader.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		})
		serve(t, p.HTTP, func(_ http.ResponseWriter, r *http.Request) {
			if _, err := io.Copy(io.Discard, r.Body); err == nil && r.URL.Path == "/kv/a" {
				cc.writes.Add(1)
			}
		})
	}

	cc.frontend = proxyNamed(t, "caddy").Start(t, c, repoRoot)
	waitForResponse(c, http.MethodPost, "http://"+cc.frontend+"/ready", "", http.StatusOK, "")
	return cc
}

// waitForChecks waits until Caddy has checked each health port a few more times.
func (cc *caddyCluster) waitForChecks(t *testing.T) {
	t.Helper()
	want := cc.checks.Load() + 30
	harness.Until(t, "Caddy to check the nodes", func() bool { return cc.checks.Load() >= want })
}

// abandonWrite sends the rest of a PUT after its Host header, and half-closes the connection. The
// returned function waits until Caddy has finished with the request.
func (cc *caddyCluster) abandonWrite(t *testing.T, rest string) (wait func()) {
	t.Helper()
	conn, err := net.Dial("tcp", cc.frontend)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(harness.WaitTimeout))

	fmt.Fprint(conn, "PUT /kv/a HTTP/1.1\r\nHost: localhost\r\n", rest)
	_ = conn.(*net.TCPConn).CloseWrite()
	return func() {
		if _, err := io.Copy(io.Discard, conn); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCaddyDropsWriteAbandonedDuringOutage(t *testing.T) {
	t.Parallel()
	cc := startCaddyCluster(t)
	cc.noLeader.Store(true)
	cc.waitForChecks(t)

	// Send several, because Caddy may also notice by chance that a client has left.
	var waits []func()
	for range 20 {
		waits = append(waits, cc.abandonWrite(t, "Content-Length: 3\r\n\r\nold"))
	}
	cc.waitForChecks(t)
	cc.noLeader.Store(false)
	for _, wait := range waits {
		wait()
	}

	cc.waitForChecks(t)
	if n := cc.writes.Load(); n != 0 {
		t.Errorf("the nodes received %d abandoned writes, want none", n)
	}
}

func TestCaddyDoesNotCompleteCutUpload(t *testing.T) {
	t.Parallel()
	cc := startCaddyCluster(t)
	for _, rest := range []string{
		"Content-Length: 8\r\n\r\nhalf",
		"Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
		"Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\nzz\r\n",
		"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\nzz\r\n",
	} {
		cc.abandonWrite(t, rest)()
	}

	cc.waitForChecks(t)
	if n := cc.writes.Load(); n != 0 {
		t.Errorf("the nodes received %d cut uploads as complete, want none", n)
	}
}
