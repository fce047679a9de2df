package server_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// A backup contains all of the data, so every request to the admin port must be authorized.
// Unauthorized clients must also be unable to exceed the port's connection limit.
func TestAdminPortRequiresAdminPermission(t *testing.T) {
	t.Parallel()
	file, secrets := clustertest.TokensFile(t, "ops admin", "shop read: write:")
	addr := harness.FreePorts(t, 1)[0]
	clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Tokens, c.AdminListen = file, addr })

	for secret, want := range map[string]int{"": 401, secrets[1]: 403, secrets[0]: 0} {
		c := admin.NewClient(addr, nil)
		c.Token = secret
		err := c.Members(t.Context(), nil)
		status := 0
		if rejected := (*admin.Error)(nil); errors.As(err, &rejected) {
			status = rejected.Status
		}
		if status != want {
			t.Errorf("listing members: error status = %d (%v), want %d", status, err, want)
		}
		if want == 0 && err != nil {
			t.Errorf("listing members with an admin token: %v", err)
		}
	}

	var first net.Conn
	for i := range connlimit.MaxAdminConns(connlimit.FileLimit()) + 1 {
		c := clustertest.Dial(t, addr)
		if i > 0 {
			continue
		}

		first = c
		_, _ = io.WriteString(c, "GET /backup HTTP/1.1\r\nHost: localhost\r\n\r\n") // any error will surface in ReadResponse
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatalf("GET /backup without a token: %v", err)
		}
		if resp.StatusCode != http.StatusUnauthorized {
			t.Fatalf("GET /backup without a token: status = %d, want 401", resp.StatusCode)
		}
		if got := resp.Header.Get("WWW-Authenticate"); got != "Bearer" {
			t.Errorf("WWW-Authenticate = %q, want Bearer", got)
		}
		resp.Body.Close()
	}

	if _, err := io.Copy(io.Discard, first); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the oldest idle connection was not closed when the limit was exceeded")
	}
}

// The admin port accepts plaintext connections only if the tls setting allows them.
func TestAdminPortRespectsTLSMode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	dir = filepath.Join(dir, "n1")
	store, err := certs.Open(dir, certs.Other, time.Now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	for mode, code := range map[certs.Mode]string{certs.Both: "", certs.On: "https_only"} {
		addr := harness.FreePorts(t, 1)[0]
		c := clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Certs, c.TLS, c.AdminListen = dir, string(mode), addr })
		if err := admin.NewClient(addr, store.Client(certs.Node, "n1")).Members(t.Context(), nil); err != nil {
			t.Errorf("tls=%s: listing members over TLS: %v", mode, err)
		}
		if resp := c.Do("GET", "http://"+addr+"/members", ""); resp.Code() != code {
			t.Errorf("tls=%s: error code for a plaintext request = %q, want %q", mode, resp.Code(), code)
		}

		c.Do("GET", "/kv/a", "")
		warnings := fmt.Sprint(c.Node.Status().Warnings)
		if got, want := strings.Contains(warnings, "since startup: 1); update"), mode == certs.Both; got != want {
			t.Errorf("tls=%s: node warned about the plaintext connection = %v, want %v; warnings: %s", mode, got, want, warnings)
		}

		err := admin.NewClient(addr, nil).Members(t.Context(), nil)
		if want := addr + " requires TLS; add --certs"; mode == certs.On && !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("listing members without TLS: error = %v, want %q", err, want)
		}
	}
}
