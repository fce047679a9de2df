package httpapi_test

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// startWithTokens starts a node with the given tokens, such as "shop read:shop/". It returns a
// client and each token's secret.
func startWithTokens(t *testing.T, lines ...string) (*clustertest.Client, []string) {
	t.Helper()
	file, secrets := clustertest.TokensFile(t, lines...)
	return clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Tokens = file }), secrets
}

func TestTokenPermissionsAreEnforced(t *testing.T) {
	t.Parallel()
	c, secrets := startWithTokens(t,
		"shop read:shop/ write:shop/", "reader read:", "old write: 2020-01-01", "- - read:public/ write:public/")
	shop := "Authorization: Bearer " + secrets[0]
	reader := "Authorization: bearer " + secrets[1]
	old := "Authorization: Bearer " + secrets[2]
	const none, basic, unknown = "Accept: */*", "Authorization: Basic eDp5", "Authorization: Bearer dng_unknown"

	for _, tt := range []struct {
		method, path, body, token string
		status                    int
	}{
		{"PUT", "/kv/shop/a", "1", shop, 200},
		{"GET", "/kv/shop/a", "", shop, 200},
		{"GET", "/kv/shop/a?consistency=eventual", "", shop, 200},
		{"PUT", "/kv/shop/a", "1", none, 401},
		{"PUT", "/kv/shop/a", "1", unknown, 401},
		{"PUT", "/kv/shop/a", "1", old, 401},
		{"PUT", "/kv/shop/a", "1", reader, 403},
		{"DELETE", "/kv/shop/a", "", reader, 403},
		{"GET", "/kv/shop/a", "", none, 401},
		{"GET", "/kv/shop/a?consistency=eventual", "", none, 401},
		{"HEAD", "/kv/shop/a", "", basic, 401},
		{"GET", "/kv/other", "", shop, 403},
		{"GET", "/kv/shop/a", "", reader, 200},
		{"PUT", "/kv/public/a", "1", none, 200},
		{"PUT", "/kv/public/a", "1", basic, 200},
		{"PUT", "/kv/public/a", "1", shop, 403}, // tokens do not inherit anonymous permissions
		{"POST", "/kv", `{"key":"shop/b","value":"2"}`, shop, 200},
		{"POST", "/kv", `{"key":"sho","value":"2"}`, shop, 403},
		{"POST", "/kv/get", `{"keys":["shop/a","shop/b"]}`, shop, 200},
		{"POST", "/kv/get", `{"keys":["shop/a","public/a"]}`, shop, 403},
		{"GET", "/kv?prefix=shop/", "", shop, 200},
		{"GET", "/kv?prefix=sho", "", shop, 403},
		{"GET", "/kv", "", shop, 403},
		{"GET", "/kv", "", reader, 200},
		{"POST", "/dengine/session", "", shop, 403},
		{"PUT", "/dengine/session", "", shop, 403},
		{"PUT", "/dengine/session", "", none, 401},
		{"DELETE", "/dengine/session", "", none, 401},
		{"GET", "/dengine/mux", "", none, 401},
		{"PATCH", "/kv/a", "", none, 405},
	} {
		headers := []string{tt.token}
		if tt.path == "/dengine/session" {
			headers = append(headers, protocol.HeaderSession+": "+strings.Repeat("0", 32)) // a nonexistent session
		}
		resp := c.Do(tt.method, tt.path, tt.body, headers...)

		desc := fmt.Sprintf("%s %s with %.25q", tt.method, tt.path, tt.token)
		wantStatus(t, desc, resp, tt.status)
		isWrite := tt.method != "GET" && tt.method != "HEAD" && tt.path != "/kv/get"
		if isWrite && tt.status >= 400 {
			wantHeader(t, desc, resp, protocol.HeaderOutcome, "not-applied")
		}
		wantChallenge := ""
		if tt.status == 401 {
			wantChallenge = "Bearer"
		}
		wantHeader(t, desc, resp, "WWW-Authenticate", wantChallenge)
	}
}

// The balancer's own requests have no token, so they must outlive the line for such requests.
func TestExpiredAnonymousLineLosesOnlyItsPermissions(t *testing.T) {
	t.Parallel()
	file, _ := clustertest.TokensFile(t, "shop read:", "- - read:public/ 2020-01-01")
	c := clustertest.StartSingleWithClient(t, func(c *engine.Config) { c.Tokens = file })
	proof := "Authorization: " + c.Node.Security().Tokens.Proof()

	wantStatus(t, "read without a token", c.Do("GET", "/kv/public/a", ""), 401)
	wantStatus(t, "GET /primary", c.Do("GET", protocol.PathPrimary, ""), 200)
	resp := c.Do("POST", protocol.PathSession, "", proof, protocol.HeaderSession+": "+protocol.NewSession)
	wantStatus(t, "opening a session as a balancer", resp, 200)
}

// An anonymous client must not be able to reach a token's idempotency keys by sending the token's
// name as its Authorization header.
func TestAnonymousClientsHaveSeparateIdempotencyKeys(t *testing.T) {
	t.Parallel()
	c, secrets := startWithTokens(t, "shop write:shop/", "- - write:public/")
	for path, authorization := range map[string]string{"/kv/public/a": "shop", "/kv/shop/a": "Bearer " + secrets[0]} {
		resp := c.Do("PUT", path, "1", "Authorization: "+authorization, protocol.HeaderIdempotencyKey+": order-1")
		wantStatus(t, "PUT "+path, resp, 200)
	}
}

// A write must not be executed twice if the client's token is rotated between retries.
func TestDeduplicationSurvivesTokenRotation(t *testing.T) {
	t.Parallel()
	c, secrets := startWithTokens(t, "shop write:", "shop write:", "other write:")
	for i, replayed := range []string{"", "true", ""} {
		resp := c.Do("PUT", "/kv/a", "1", "Authorization: Bearer "+secrets[i], protocol.HeaderIdempotencyKey+": order-1")
		desc := fmt.Sprintf("PUT with token %d", i+1)
		wantStatus(t, desc, resp, 200)
		wantHeader(t, desc, resp, protocol.HeaderReplayed, replayed)
	}
}

// Once TLS is required, a copy of the tokens file must not be enough to act as a balancer.
func TestProofOfTokensFileOpensSessionOnlyIfTLSIsOptional(t *testing.T) {
	t.Parallel()
	file, _ := clustertest.TokensFile(t, "shop read: write:")
	tokens, err := access.Open(file, time.Now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	store, err := certs.Open(dir, certs.Other, time.Now, zap.NewNop()) // has no client certificate
	if err != nil {
		t.Fatal(err)
	}
	client := &http.Client{
		Timeout:   harness.WaitTimeout,
		Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: store.HostClient("localhost")},
	}

	for mode, want := range map[certs.Mode]int{certs.Both: http.StatusOK, certs.On: http.StatusUnauthorized} {
		s := clustertest.StartSingle(t, func(c *engine.Config) {
			c.Tokens, c.Certs, c.TLS = file, filepath.Join(dir, "n1"), string(mode)
		})
		resp, err := harness.Do(client, "POST", "https://"+s.Addr()+protocol.PathSession, "",
			"Authorization: "+tokens.Proof(), protocol.HeaderSession+": "+protocol.NewSession)
		if err != nil {
			t.Fatal(err)
		}
		wantStatus(t, "opening a session with tls="+string(mode), resp, want)
	}
}
