package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// The access rules in these tests admit the office's address, or the password "secret" for "ops".
const (
	officeIP   = "127.0.0.1"
	strangerIP = "127.0.0.66"

	passwordHeader = "Authorization: Basic b3BzOnNlY3JldA=="
)

// A visitor is a client that access rules either admit or refuse.
type visitor struct {
	ip      string
	headers []string
}

var (
	stranger     = visitor{ip: strangerIP}
	officeWorker = visitor{ip: officeIP}
	remoteWorker = visitor{ip: strangerIP, headers: []string{passwordHeader}}
)

// Between them, these requests take every path through the proxy configurations.
var (
	readRequests  = []string{"GET /kv/a", "HEAD /kv/a", "OPTIONS /kv/a", "GET /kv/a?wait=1s"}
	writeRequests = []string{"PUT /kv/a", "POST /kv", "DELETE /kv/a", "PATCH /kv/a", "PUT /kv/a?wait=1s"}
	allRequests   = slices.Concat(readRequests, writeRequests)
)

// send sends a request such as "GET /kv/a" on a new connection.
func (v visitor) send(frontend, request string) (harness.Response, error) {
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(v.ip)}}
	client := &http.Client{
		Timeout:   harness.WaitTimeout,
		Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true},
	}
	method, target, _ := strings.Cut(request, " ")
	return harness.Do(client, method, "http://"+frontend+target, "", v.headers...)
}

// checkServed verifies that each request reaches a node. It retries, because the proxy's health
// checks can time out on a busy machine.
func (v visitor) checkServed(t *testing.T, frontend string, requests []string) {
	t.Helper()
	for _, request := range requests {
		harness.Eventually(t, fmt.Sprintf("%s from %s to be served", request, v.ip), func() error {
			resp, err := v.send(frontend, request)
			if err != nil {
				return err
			}
			return matchStatus(resp, http.StatusAccepted)
		})
	}
}

// checkRefused verifies that each request gets the status, and is not told of an outage.
func (v visitor) checkRefused(t *testing.T, frontend string, requests []string, status int) {
	t.Helper()
	for _, request := range requests {
		resp, err := v.send(frontend, request)
		if err != nil {
			t.Fatalf("%s from %s: %v", request, v.ip, err)
		}
		if resp.Status != status {
			t.Errorf("%s from %s: status = %d, want %d", request, v.ip, resp.Status, status)
		}
		if strings.Contains(resp.Body, `"error"`) {
			t.Errorf("%s from %s: body = %s, want none of our errors", request, v.ip, resp.Body)
		}
	}
}

// proxyNamed returns the sample configuration with that name, and skips the test unless the proxy
// is installed.
func proxyNamed(t *testing.T, name string) proxyConfig {
	t.Helper()
	proxy := proxyConfigs[slices.IndexFunc(proxyConfigs, func(p proxyConfig) bool { return p.Name == name })]
	proxy.skipIfMissing(t)
	return proxy
}

// startEdited starts the proxy in front of three nodes that run handler and all claim to be the
// leader. It first replaces old, which must occur once in the configuration, with replacement.
func (pc proxyConfig) startEdited(t *testing.T, old, replacement string, handler http.HandlerFunc) (frontend string) {
	t.Helper()
	harness.RequireAddress(t, strangerIP)

	text := readRepoFile(t, pc.ConfigFile)
	if n := strings.Count(text, old); n != 1 {
		t.Fatalf("%s contains %q %d times, want 1", pc.ConfigFile, old, n)
	}
	text = strings.Replace(text, old, replacement, 1)
	if pc.Program == "nginx" && os.Geteuid() == 0 {
		text = "user root;\n" + text // or the workers can't use the test's directories
	}

	dir := t.TempDir()
	pc.ConfigFile = filepath.Base(pc.ConfigFile)
	if err := os.WriteFile(filepath.Join(dir, pc.ConfigFile), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	c := harness.Prepare(t, harness.Options{NoLB: true}) // only used to allocate ports
	for _, p := range c.Nodes {
		serve(t, p.Health, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Dengine-Node", p.Name) })
		serve(t, p.HTTP, handler)
	}
	return pc.Start(t, c, dir)
}

// acceptAll responds with 202, which no proxy does by itself.
func acceptAll(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) }

// startSignOn starts a single sign-on service that accepts the password, and returns its address.
func startSignOn(t *testing.T) string {
	t.Helper()
	addr := harness.FreePorts(t, 1)[0]
	serve(t, addr, func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "secret" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	return addr
}

// nginxPasswordRule returns directives that require the password.
func nginxPasswordRule(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("ops:{PLAIN}secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return "auth_basic kv; auth_basic_user_file " + file + ";"
}

const nginxAddressRule = "allow " + officeIP + "; deny all;"

func TestNginxEnforcesUsersAccessRules(t *testing.T) {
	t.Parallel()
	proxy := proxyNamed(t, "nginx")
	password := nginxPasswordRule(t)
	signOnLocation := "location = /sso { internal; proxy_pass http://" + startSignOn(t) + "; }\n"

	for _, rule := range []struct {
		name, text string
		admitted   []visitor
		status     int
	}{
		{"address", nginxAddressRule, []visitor{officeWorker}, http.StatusForbidden},
		{"password", password, []visitor{remoteWorker}, http.StatusUnauthorized},
		{"address or password", "satisfy any;" + nginxAddressRule + password, []visitor{officeWorker, remoteWorker}, http.StatusUnauthorized},
		{"single sign-on", "auth_request /sso;", []visitor{remoteWorker}, http.StatusUnauthorized},
	} {
		const location = "location / {"
		for _, edit := range []struct{ block, replacement string }{
			{"server", signOnLocation + rule.text + location},
			{"location", signOnLocation + location + rule.text},
		} {
			t.Run(rule.name+" in "+edit.block, func(t *testing.T) {
				frontend := proxy.startEdited(t, location, edit.replacement, acceptAll)

				for _, v := range rule.admitted {
					v.checkServed(t, frontend, allRequests)
				}
				stranger.checkRefused(t, frontend, allRequests, rule.status)
			})
		}
	}
}

// These rules restrict only writes. The guide recommends tokens instead, because similar edits to
// @leader, such as "address or password", let strangers write.
func TestNginxEnforcesRulesForWrites(t *testing.T) {
	t.Parallel()
	proxy := proxyNamed(t, "nginx")
	const ifRule = "set $who $remote_addr:$request_method; if ($who ~ ^" + strangerIP + ":(PUT|POST|PATCH|DELETE)) { return 403; }"

	for _, rule := range []struct {
		name, old, replacement string
		admitted               visitor
		status                 int
	}{
		{"address", "auth_basic off;", "auth_basic off;" + nginxAddressRule, officeWorker, http.StatusForbidden},
		{"password", "auth_basic off;", nginxPasswordRule(t), remoteWorker, http.StatusUnauthorized},
		{"address despite satisfy any", "location @leader {", "satisfy any; location @leader {" + nginxAddressRule, officeWorker, http.StatusForbidden},
		{"limit_except", "location @leader {", "location @leader { limit_except GET {" + nginxAddressRule + "}", officeWorker, http.StatusForbidden},
		{"if", "location / {", ifRule + "location / {", officeWorker, http.StatusForbidden},
	} {
		t.Run(rule.name, func(t *testing.T) {
			frontend := proxy.startEdited(t, rule.old, rule.replacement, acceptAll)

			rule.admitted.checkServed(t, frontend, allRequests)
			stranger.checkServed(t, frontend, readRequests)
			stranger.checkRefused(t, frontend, writeRequests, rule.status)
		})
	}
}

// A route may fail after it has written, so its 500 must not become our "not-applied".
func TestNginxDoesNotInheritErrorInterception(t *testing.T) {
	t.Parallel()
	frontend := proxyNamed(t, "nginx").startEdited(t, "\nhttp {", "\nhttp { proxy_intercept_errors on;",
		func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })

	harness.Eventually(t, "the route's own error", func() error {
		resp, err := officeWorker.send(frontend, "POST /charge")
		if err != nil {
			return err
		}
		return matchStatus(resp, http.StatusInternalServerError)
	})
}

func TestNginxDoesNotInheritCache(t *testing.T) {
	t.Parallel()
	cache := "proxy_cache_path " + t.TempDir() + " keys_zone=site:1m; proxy_cache site; proxy_cache_valid any 1h;"
	frontend := proxyNamed(t, "nginx").startEdited(t, "\nhttp {", "\nhttp {"+cache,
		func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("Value")) })

	for _, want := range []string{"old", "new"} {
		resp, err := visitor{ip: officeIP, headers: []string{"Value: " + want}}.send(frontend, "GET /kv/a")
		if err != nil {
			t.Fatal(err)
		}
		if resp.Body != want {
			t.Errorf("body = %q, want %q", resp.Body, want)
		}
	}
}

// startCaddyWith starts Caddy with rules added to our site, which can use the matcher @denied.
func startCaddyWith(t *testing.T, rules string, handler http.HandlerFunc) (frontend string) {
	t.Helper()
	const bind = "bind 127.0.0.1\n"
	return proxyNamed(t, "caddy").startEdited(t, bind, bind+"@denied not remote_ip "+officeIP+"\n"+rules+"\n", handler)
}

func TestCaddyEnforcesUsersAccessRules(t *testing.T) {
	t.Parallel()
	const hash = "$2y$04$HNBxx.Jj0DMdD7S653jcLehYOv5lF1NLepJGy2GTA6L0OyUhY2cry" // of "secret", at bcrypt's lowest cost

	for _, rule := range []struct {
		name, text string
		admitted   visitor
		status     int
	}{
		{"respond", "respond @denied 403", officeWorker, http.StatusForbidden},
		{"error", "error @denied 403", officeWorker, http.StatusForbidden},
		{"handle", "handle @denied {\nrespond 403\n}", officeWorker, http.StatusForbidden},
		{"basicauth", "basicauth {\nops " + hash + "\n}", remoteWorker, http.StatusUnauthorized},
		{"forward_auth", "forward_auth " + startSignOn(t) + " {\nuri /\n}", remoteWorker, http.StatusUnauthorized},
	} {
		t.Run(rule.name, func(t *testing.T) {
			frontend := startCaddyWith(t, rule.text, acceptAll)

			rule.admitted.checkServed(t, frontend, allRequests)
			stranger.checkRefused(t, frontend, allRequests, rule.status)
		})
	}

	t.Run("abort", func(t *testing.T) {
		frontend := startCaddyWith(t, "abort @denied", acceptAll)

		officeWorker.checkServed(t, frontend, allRequests)
		for _, request := range allRequests {
			if resp, err := stranger.send(frontend, request); err == nil {
				t.Errorf("%s from a stranger: status = %d, want a closed connection", request, resp.Status)
			}
		}
	})
}

// Caddy notices that a body is too large only while forwarding it, and a route that doesn't read
// the whole body may have run by then. Caddy 2.6 reports this as 502, and current versions as 413.
func TestCaddyReportsOversizedWriteAsUnknown(t *testing.T) {
	t.Parallel()
	frontend := startCaddyWith(t, "request_body {\nmax_size 10\n}",
		func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })

	client := &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	harness.Eventually(t, "an unknown outcome", func() error {
		resp, err := harness.Do(client, http.MethodPut, "http://"+frontend+"/kv/a", strings.Repeat("x", 100))
		if err != nil {
			return err
		}
		if got := resp.Header.Get("Dengine-Outcome"); got != "unknown" {
			return fmt.Errorf("outcome = %q with status %d, want unknown", got, resp.Status)
		}
		return nil
	})
}
