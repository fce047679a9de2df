package routes_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/dengine/dengine/test/harness"
)

// setupPayments registers a route that counts its writes. It refuses the credentials "401" and "403".
func setupPayments(s *server.Server) {
	s.Routes.HandleTx("POST /pay", func(tx *txn.Tx, w http.ResponseWriter, r *http.Request) {
		switch r.Header.Get("Authorization") {
		case "401":
			w.WriteHeader(http.StatusUnauthorized)
		case "403":
			w.WriteHeader(http.StatusForbidden)
		default:
			tx.Change(kv.Change{Kind: kv.ChangeAdd, Key: []byte("payments"), Delta: 1})
			count, _ := tx.Get("payments")
			fmt.Fprint(w, "payment ", count)
		}
	}, nil)
}

// startPayments starts a node named n1, whose address is first.test.
func startPayments(t *testing.T, tokens string) *clustertest.Client {
	t.Helper()
	cfg := clustertest.SingleNodeConfig(t)
	cfg.Tokens = tokens
	cfg.InitialCluster = []consensus.Member{{Name: "n1", Raft: "first.test:9081"}}
	s, err := server.Open(cfg, server.Config{Listen: "127.0.0.1:0", Setup: setupPayments}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })

	if err := s.Node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return clustertest.NewClient(t, s)
}

// pay sends a payment to host, and returns the status and the handler's body.
func pay(t *testing.T, c *clustertest.Client, host string, headers ...string) string {
	t.Helper()
	conn := clustertest.Dial(t, c.Addr())
	resp := finishRequest(t, conn, fmt.Sprintf("POST /pay HTTP/1.1\r\nHost: %s\r\nContent-Length: 0\r\n%s\r\n\r\n",
		host, strings.Join(headers, "\r\n")))
	return describe(resp)
}

func describe(resp harness.Response) string {
	if resp.Status != http.StatusOK {
		return fmt.Sprint(resp.Status)
	}
	return resp.Body
}

func TestUnverifiedCredentialIsComparedInRetry(t *testing.T) {
	t.Parallel()
	file, _ := clustertest.TokensFile(t, "- - route:/")
	for name, tokens := range map[string]string{"no tokens file": "", "open routes": file} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startPayments(t, tokens)
			for i, step := range []struct{ header, want string }{
				{"Authorization: 401", "401"},
				{"Authorization: 403", "403"},
				{"Authorization: Bearer first", "payment 1"},
				{"Authorization: Bearer first", "payment 1"},
				{"Authorization: Bearer renewed", "422"},
				{"X-Request-Id: no credentials", "422"},
			} {
				if got := pay(t, c, "localhost", "Idempotency-Key: k", step.header); got != step.want {
					t.Errorf("attempt %d with %s = %q, want %q", i+1, step.header, got, step.want)
				}
			}
		})
	}
}

func TestTokensKeepTheirOwnKeysOnRoutes(t *testing.T) {
	t.Parallel()
	file, secrets := clustertest.TokensFile(t, "ada route:/", "ada route:/", "bob route:/")
	c := startPayments(t, file)
	for i, want := range []string{"payment 1", "payment 1", "payment 2"} {
		if got := pay(t, c, "localhost", "Idempotency-Key: k", "Authorization: Bearer "+secrets[i]); got != want {
			t.Errorf("response to token %d = %q, want %q", i+1, got, want)
		}
	}
}

// Before format 8, the credential selects the scope.
func TestResponseFromOwnScopeIsReplayed(t *testing.T) {
	t.Parallel()
	c := startPayments(t, "")
	id := engine.DedupID{Key: []byte("k"), Scope: []byte("Bearer ada")}
	_, err := c.Node.Update(t.Context(), id, []byte("POST /pay\n[]\n"), func(tx *txn.Tx) error {
		tx.Response = []byte("200\r\nearlier payment")
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	for credential, want := range map[string]string{"Bearer ada": "earlier payment", "Bearer bob": "payment 1"} {
		if got := pay(t, c, "shop.test", "Idempotency-Key: k", "Authorization: "+credential); got != want {
			t.Errorf("response to %s = %q, want %q", credential, got, want)
		}
	}
}

func TestResponseIsReplayedOnlyForSameSite(t *testing.T) {
	t.Parallel()
	c := startPayments(t, "")
	for i, tt := range []struct {
		first, retry string // the Host header's value, and any further headers
		replayed     bool
	}{
		{"ada.test", "bob.test", false},
		{"ada.localhost", "bob.localhost", false},
		{"ada.test", "127.0.0.1", false},
		{"127.0.0.1", "ada.test", false},
		{"n1.ada.test", "n1.bob.test", false},
		{"proxy\r\nX-Forwarded-Host: ada.test", "proxy\r\nX-Forwarded-Host: bob.test", false},
		{"n1\r\nForwarded: for=a;Host=\"ada.test:1\"", "n1\r\nForwarded: for=a;Host=\"bob.test:1\"", false},
		{"ada.test", "bob.test\r\nX-Forwarded-Host: ada.test", false},

		{"ada.test:8080", "ADA.test.:8081", true},
		{"ada.test", "ada.test\r\nX-Forwarded-Host: ada.test\r\nForwarded: for=a;host=ada.test", true},
		{"127.0.0.1:8081", "[::1]:8082", true},
		{"localhost", "10.0.0.2", true},
		{"n1:8081", "first.test:8081", true},
	} {
		key := fmt.Sprint("Idempotency-Key: ", i)
		want := pay(t, c, tt.first, key)
		if !strings.HasPrefix(want, "payment") {
			t.Fatalf("first request to %q = %q, want a payment", tt.first, want)
		}
		if !tt.replayed {
			want = "422"
		}

		if got := pay(t, c, tt.retry, key); got != want {
			t.Errorf("request to %q after %q = %q, want %q", tt.retry, tt.first, got, want)
		}
	}
}
