package routes_test

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/dengine/dengine/test/harness"
)

// startWithTokens starts a node that uses the given tokens file and serves the routes that setup
// registers.
func startWithTokens(t *testing.T, file string, setup func(*server.Server)) *clustertest.Client {
	t.Helper()
	cfg := clustertest.SingleNodeConfig(t)
	cfg.Tokens = file
	s, err := server.Open(cfg, server.Config{Listen: "127.0.0.1:0", HealthListen: "127.0.0.1:0", Setup: setup}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })

	if err := s.Node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return clustertest.NewClient(t, s)
}

// sendHead starts a POST with a body of the given length. Unlike net/http, it sends the target
// exactly as it is written.
func sendHead(t *testing.T, addr, target, secret string, length int) net.Conn {
	t.Helper()
	conn := clustertest.Dial(t, addr)
	_, err := fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\nContent-Length: %d\r\n\r\n",
		target, secret, length)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

// finishRequest sends the body of a request that sendHead has started, and returns the response.
func finishRequest(t *testing.T, conn net.Conn, body string) harness.Response {
	t.Helper()
	if _, err := io.WriteString(conn, body); err != nil {
		t.Fatal(err)
	}

	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(text)}
}

func TestRoutePermissionDoesNotDependOnRouter(t *testing.T) {
	t.Parallel()
	// Like chi and echo, this router prefers RawPath. It also cleans the path, as some middleware does.
	router := func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, path.Clean(cmp.Or(r.URL.RawPath, r.URL.Path)))
	}
	file, secrets := clustertest.TokensFile(t, "owner route:/", "guest route:/v1/public route:/caf%C3%A9", "- - route:/v1/public")
	owner, guest := secrets[0], secrets[1]
	const anonymous = ""

	for name, setup := range map[string]func(*server.Server){
		"ordinary route": func(s *server.Server) { s.Routes.Handle("/", http.HandlerFunc(router)) },
		"transactional route": func(s *server.Server) {
			s.Routes.HandleTx("/", func(_ *txn.Tx, w http.ResponseWriter, r *http.Request) { router(w, r) }, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startWithTokens(t, file, setup)

			for _, tt := range []struct {
				target, secret string
				status         int
			}{
				// To the router, the first segment of these paths is not v1.
				{"/v1%2fpublic%2f|/admin/wipe", anonymous, 401},
				{"/v1%2Fpublic%2F{/admin/wipe", guest, 403},
				{"/v1%2fpublic%2fé/admin/wipe", guest, 403},
				{"/v1%2fpublic%2fx/admin/wipe", guest, 403},
				{"/%761/public/|", guest, 403},

				// These leave the granted route, depending on whether they are decoded before cleaning.
				{"/v1/public/a%2fb%2fc/../../admin", guest, 403},
				{"/v1/public/%2e%2e/admin", guest, 403},
				{"/v1/public/..%2fadmin", anonymous, 403},
				{"/v1/public/%2e.", guest, 403},
				{"/v1/public/%252e%252e/admin", guest, 403},
				{"/v1/public/..%252fadmin", guest, 403},
				{"/v1/public/100%25/%2e%2e/%2e%2e/admin", guest, 403},
				{"/v1/public/%2e%2e/admin", owner, 200},

				// These leave it if a rewrite drops the malformed escape, or the path is decoded more often.
				{"/v1/public/v%25/%252e%252e/admin", guest, 403},
				{"/v1/public/%252e%252e/admin/%25zz", anonymous, 403},
				{"/v1/public/%25252e%2525252E/admin", guest, 403},
				{"/v1/public/.%25%2532%2565/admin", guest, 403},
				{"/v1/public/a%25252f..", guest, 403},
				{"/v1/public/v%25/%252e%252e/admin", owner, 200},

				{"/v1/public", anonymous, 200},
				{"/v1/public/a%2fb", anonymous, 200},
				{"/v1/public/a%2Fb|c", guest, 200},
				{"/v1/public/a%252fb", guest, 200},
				{"/v1/public/100%25", guest, 200},
				{"/v1/public/100%25/a%252e%252eb/%252", guest, 200},
				{"/v1/public/caf%C3%A9", guest, 200},
				{"/v1/public/café", guest, 200},
				{"/v1/public/a..b/...", guest, 200},
				{"/v1/public/a?next=/../b", guest, 200},
				{"/caf%C3%A9/menu", guest, 200},
			} {
				resp := finishRequest(t, sendHead(t, c.Addr(), tt.target, tt.secret, 0), "")
				if resp.Status != tt.status {
					t.Errorf("POST %s: status = %d, want %d; body: %s", tt.target, resp.Status, tt.status, resp.Body)
				}
			}
		})
	}
}

// A client can take as long as it likes to send a body, so the permissions that count are those at
// the end.
func TestRequestIsAuthorizedAgainAfterItsBodyArrives(t *testing.T) {
	t.Parallel()
	const all = "read: write: route:/"
	order := func(tx *txn.Tx, _ http.ResponseWriter, _ *http.Request) {
		tx.Change(kv.Change{Kind: kv.ChangeAdd, Key: []byte("a"), Delta: 1})
	}

	for _, request := range []struct {
		target, body string
		writes       bool
	}{
		{"/kv/get", `{"keys":["a"]}`, false},
		{"/kv/txn", `{"then":[{"put":"a","value":"1"}]}`, true},
		{"/order", strings.Repeat("x", 100_000), true},
	} {
		for _, change := range []struct {
			name, from, to string // an edit to the tokens file
			status         int
		}{
			{"revoked", "slow", "#slow", 401},
			{"expired", "2099-12-31", "2020-01-01", 401},
			{"restricted", "read:  write:  route:/  2099", "read:b  write:b  route:/b  2099", 403},
			{"unaffected", "other", "#other", 200},
		} {
			t.Run(change.name+" "+request.target, func(t *testing.T) {
				t.Parallel()
				file, secrets := clustertest.TokensFile(t, "slow "+all+" 2099-12-31", "other "+all, "- - read:a")
				c := startWithTokens(t, file, func(s *server.Server) { s.Routes.HandleTx("POST /order", order, nil) })

				conn := sendHead(t, c.Addr(), request.target, secrets[0], len(request.body))
				waitForTokenCheck(c, "slow")
				editTokens(c, file, change.from, change.to)
				resp := finishRequest(t, conn, request.body)

				if resp.Status != change.status {
					t.Fatalf("status = %d, want %d; body: %s", resp.Status, change.status, resp.Body)
				}
				if !request.writes {
					return
				}

				allowed := change.status == http.StatusOK
				if written := c.Do("GET", "/kv/a", "").Status == http.StatusOK; written != allowed {
					t.Errorf("key written = %t, want %t", written, allowed)
				}
				if outcome := resp.Header.Get(protocol.HeaderOutcome); !allowed && outcome != "not-applied" {
					t.Errorf("outcome = %q, want not-applied", outcome)
				}
			})
		}
	}
}

// waitForTokenCheck waits until the node has looked up the named token for the first time.
func waitForTokenCheck(c *clustertest.Client, name string) {
	c.T.Helper()
	want := fmt.Sprintf("dengine_token_checks_total{token=%q} 1\n", name)
	harness.Eventually(c.T, "the node to check the token", func() error {
		if !strings.Contains(c.Do("GET", c.Health("/metrics"), "").Body, want) {
			return errors.New("/metrics does not contain " + want)
		}
		return nil
	})
}

// editTokens replaces text in the node's tokens file and reloads it.
func editTokens(c *clustertest.Client, file, from, to string) {
	c.T.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		c.T.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(strings.Replace(string(text), from, to, 1)), 0o600); err != nil {
		c.T.Fatal(err)
	}

	if err := c.Node.Security().Tokens.Reload(); err != nil {
		c.T.Fatal(err)
	}
}
