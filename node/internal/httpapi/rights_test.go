package httpapi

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
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// withTokens returns a node's client and the secrets of its tokens, which are named in lines such
// as "shop read:shop/".
func withTokens(t *testing.T, lines ...string) (*client, []string) {
	t.Helper()
	file, secrets := tokensFile(t, lines...)
	return serving(t, func(c *engine.Config) { c.Tokens = file }), secrets
}

func tokensFile(t *testing.T, lines ...string) (file string, secrets []string) {
	t.Helper()
	file, secrets = filepath.Join(t.TempDir(), "tokens"), make([]string, len(lines))
	text := ""
	for i, l := range lines {
		fields := strings.Fields(l)
		line, secret := l, ""
		if fields[0] != access.Anonymous {
			var err error
			if line, secret, err = access.New(fields[0], fields[1:]...); err != nil {
				t.Fatal(err)
			}
		}
		text, secrets[i] = text+line+"\n", secret
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file, secrets
}

// The port of admin-listen needs the right admin for every request, because a backup has all data.
// Clients without it cannot hold more connections than the port's limit.
func TestAdminPortNeedsTheRightAdmin(t *testing.T) {
	t.Parallel()
	file, secrets := tokensFile(t, "ops admin", "shop read: write:")
	addr := harness.FreePorts(t, 1)[0]
	serving(t, func(c *engine.Config) { c.Tokens, c.AdminListen = file, addr })
	for secret, want := range map[string]int{"": 401, secrets[1]: 403, secrets[0]: 0} {
		c := admin.At(addr, nil)
		c.Token = secret
		err := c.Members(t.Context(), nil)
		status := 0
		if rejected := (*admin.Error)(nil); errors.As(err, &rejected) {
			status = rejected.Status
		}
		if status != want || (err == nil) != (want == 0) {
			t.Errorf("status %d, %v; want status %d", status, err, want)
		}
	}
	var first net.Conn
	for i := range connlimit.ForAdmins(connlimit.Files()) + 1 {
		c := dial(t, addr)
		if i > 0 {
			continue
		}
		first = c
		_, _ = io.WriteString(c, "GET /backup HTTP/1.1\r\nHost: localhost\r\n\r\n") // ReadResponse returns the error
		a, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || a.StatusCode != http.StatusUnauthorized || a.Header.Get("WWW-Authenticate") != "Bearer" {
			t.Fatalf("GET /backup without a token: got %+v, %v, want 401 with WWW-Authenticate: Bearer", a, err)
		}
		a.Body.Close()
	}
	if _, err := io.Copy(io.Discard, first); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("an idle connection stayed open although there were too many")
	}
}

// The port of admin-listen accepts plain connections only if the setting tls allows them.
func TestAdminPortWithTLS(t *testing.T) {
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
		c := serving(t, func(c *engine.Config) { c.Certs, c.TLS, c.AdminListen = dir, string(mode), addr })
		if err := admin.At(addr, store.Client(certs.Node, "n1")).Members(t.Context(), nil); err != nil {
			t.Errorf("tls = %s, Members with TLS: got %v, want no error", mode, err)
		}
		if a := c.do("GET", "http://"+addr+"/members", ""); a.Code() != code {
			t.Errorf("tls = %s, without TLS: %+v, want the code %q", mode, a, code)
		}
		c.do("GET", "/kv/a", "")
		if warns := strings.Contains(fmt.Sprint(c.Node.Status().Warnings), "since the start is 1:"); warns != (mode == certs.Both) {
			t.Errorf("tls = %s: got warnings %q, want the plain request counted in one: %v", mode, c.Node.Status().Warnings, !warns)
		}
	}
}

// A node with a port that other hosts can use without TLS starts, and warns. The warning names both
// remedies. The health port is open to all hosts in any case. All ports reject the same Host
// headers.
func TestOpenPorts(t *testing.T) {
	t.Parallel()
	const local, open = "127.0.0.1:0", ":0"
	admins := harness.FreePorts(t, 1)[0]
	_, port, _ := net.SplitHostPort(admins) // FreePorts returns valid addresses
	for _, c := range []struct {
		raft, admin, api, health string
		insecure, warns          bool
	}{
		{raft: open, api: local, health: local, warns: true},
		{raft: local, admin: ":" + port, api: local, health: local, warns: true},
		{raft: local, api: open, health: local, warns: true},
		{raft: local, admin: admins, api: local, health: open},
		{raft: open, admin: ":" + port, api: open, health: open, insecure: true},
	} {
		core, logs := observer.New(zap.WarnLevel)
		cfg := engine.DefaultConfig()
		cfg.ID, cfg.DataDir, cfg.InitialCluster = "n1", t.TempDir(), []consensus.Member{{ID: "n1", Raft: "127.0.0.1:1"}}
		cfg.RaftListen, cfg.AdminListen, cfg.Insecure = c.raft, c.admin, c.insecure
		s, err := Open(cfg, Config{Listen: c.api, HealthListen: c.health, Connections: 1, Hosts: []string{"n1.example"}}, zap.New(core))
		if err != nil {
			t.Fatal(err)
		}
		for where, text := range map[string]string{"log": fmt.Sprint(logs.All()), "status": fmt.Sprint(s.Node.Status().Warnings)} {
			if warns := strings.Contains(text, "dengine-node certs") && strings.Contains(text, "set insecure"); warns != c.warns {
				t.Errorf("%+v: the %s has %s, want a warning about open ports: %v", c, where, text, c.warns)
			}
		}
		if c.admin != "" {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+admins+admin.PathBackup, nil)
			if err != nil {
				t.Fatal(err)
			}
			req.Host = "evil.example"
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			if resp.Body.Close(); resp.StatusCode != http.StatusForbidden {
				t.Errorf("the admin port responds to a foreign Host with %s, want 403", resp.Status)
			}
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestRights(t *testing.T) {
	t.Parallel()
	c, secrets := withTokens(t, "shop read:shop/ write:shop/", "reader read:", "old write: 2020-01-01", "- - read:public/ write:public/")
	shop, reader, old := "Authorization: Bearer "+secrets[0], "Authorization: bearer "+secrets[1], "Authorization: Bearer "+secrets[2]
	const none, basic, unknown = "Accept: */*", "Authorization: Basic eDp5", "Authorization: Bearer dng_unknown"
	for _, r := range []struct {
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
		{"PUT", "/kv/public/a", "1", shop, 403}, // a token does not include the rights of requests without one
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
		headers := []string{r.token}
		if r.path == "/dengine/session" {
			headers = append(headers, protocol.HeaderSession+": "+strings.Repeat("0", 32)) // made up
		}
		a := c.do(r.method, r.path, r.body, headers...)
		if a.Status != r.status {
			t.Errorf("%s %s %s: %d %s, want %d", r.method, r.path, r.token[:min(len(r.token), 25)], a.Status, a.Body, r.status)
		}
		if isWrite := r.method != "GET" && r.method != "HEAD" && r.path != "/kv/get"; isWrite && r.status >= 400 && a.Header.Get(protocol.HeaderOutcome) != "not-applied" {
			t.Errorf("%s %s: got outcome %q, want not-applied", r.method, r.path, a.Header.Get(protocol.HeaderOutcome))
		}
		if challenge := a.Header.Get("WWW-Authenticate"); (challenge == "Bearer") != (r.status == 401) {
			t.Errorf("%s %s: got WWW-Authenticate %q, want Bearer exactly if the status is 401", r.method, r.path, challenge)
		}
	}
}

// A client without a token cannot use the idempotency keys of a token by sending its name.
func TestScopesDoNotCollide(t *testing.T) {
	t.Parallel()
	c, secrets := withTokens(t, "shop write:shop/", "- - write:public/")
	for path, authorization := range map[string]string{"/kv/public/a": "shop", "/kv/shop/a": "Bearer " + secrets[0]} {
		if a := c.do("PUT", path, "1", "Authorization: "+authorization, protocol.HeaderIdempotencyKey+": order-1"); a.Status != 200 {
			t.Errorf("PUT %s: %d %s, want 200", path, a.Status, a.Body)
		}
	}
}

// A write that is repeated with the new token of a client is not executed again.
func TestTokenRotation(t *testing.T) {
	t.Parallel()
	c, secrets := withTokens(t, "shop write:", "shop write:", "other write:")
	for i, replayed := range []string{"", "true", ""} {
		a := c.do("PUT", "/kv/a", "1", "Authorization: Bearer "+secrets[i], protocol.HeaderIdempotencyKey+": order-1")
		if a.Status != 200 || a.Header.Get(protocol.HeaderReplayed) != replayed {
			t.Errorf("PUT, copy %d: got %s, want 200 with the replay header %q", i+1, fmt.Sprint(a), replayed)
		}
	}
}

// However often clients ask for the hash of a changing state, most of them get an earlier one.
func TestHashesHavePauses(t *testing.T) {
	t.Parallel()
	c := serving(t, func(*engine.Config) {})
	for i := range 8 {
		c.do("PUT", fmt.Sprint("/kv/large", i), strings.Repeat("x", 1<<19))
	}
	const requests = 20
	hashes := make(map[string]bool)
	for i := range requests {
		c.do("PUT", "/kv/a", fmt.Sprint(i))
		hash, _ := c.Node.StateHash()
		hashes[hash] = true
	}
	if len(hashes) == requests {
		t.Errorf("each of %d requests caused a new hash, want some to reuse one", requests)
	}
}
