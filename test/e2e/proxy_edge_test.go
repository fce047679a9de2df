package e2e

import (
	"encoding/json"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// shippedProxies returns the configurations in deploy/proxies and the example's.
func shippedProxies() (shipped []proxyConfig) {
	for _, proxy := range proxyConfigs {
		if strings.HasPrefix(proxy.ConfigFile, "deploy/") {
			shipped = append(shipped, proxy)
		}
		if proxy.retriesWrites {
			proxy.Name, proxy.ConfigFile = "haproxy-example", "examples/three-nodes-embedded/haproxy.cfg"
			shipped = append(shipped, proxy)
		}
	}
	return shipped
}

// startBefore runs the proxy in front of three servers that all use handler, and returns its URL. edits are
// pairs of old and new text for its file.
func (pc proxyConfig) startBefore(t *testing.T, handler http.HandlerFunc, edits ...string) (*harness.Cluster, string) {
	t.Helper()
	pc.skipIfMissing(t)
	dir := t.TempDir()
	text := strings.NewReplacer(edits...).Replace(readRepoFile(t, pc.ConfigFile))
	pc.ConfigFile = filepath.Base(pc.ConfigFile)
	if err := os.WriteFile(filepath.Join(dir, pc.ConfigFile), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	c := harness.Prepare(t, harness.Options{NoLB: true}) // only used to allocate ports
	for _, p := range c.Nodes {
		serve(t, p.Health, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Dengine-Node", p.Name) })
		serve(t, p.HTTP, handler)
	}

	url := "http://" + pc.Start(t, c, dir)
	waitForResponse(c, http.MethodGet, url+"/ready", "", http.StatusOK, "")
	waitForResponse(c, http.MethodPost, url+"/ready", "", http.StatusOK, "")
	return c, url
}

func echoHeaders(w http.ResponseWriter, r *http.Request) { _ = json.NewEncoder(w).Encode(r.Header) }

// receivedHeaders sends a request to echoHeaders and returns what arrived.
func receivedHeaders(c *harness.Cluster, method, url string, headers ...string) (received http.Header) {
	c.T.Helper()
	resp := c.Do(method, url, "", headers...)
	if err := json.Unmarshal([]byte(resp.Body), &received); err != nil {
		c.T.Fatalf("%s %s: got %+v: %v", method, url, resp, err)
	}
	return received
}

func TestShippedProxiesRefusePrimary(t *testing.T) {
	t.Parallel()
	for _, proxy := range shippedProxies() {
		t.Run(proxy.Name, func(t *testing.T) {
			t.Parallel()
			c, url := proxy.startBefore(t, func(http.ResponseWriter, *http.Request) {})

			for _, path := range []string{"/primary", "/primary?wait=1s", "/%70ri%6Dary", "//primary", "/./primary"} {
				for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodPost} {
					if got := c.Do(method, url+path, "").Status; got != http.StatusNotFound {
						t.Errorf("%s %s: status = %d, want 404", method, path, got)
					}
				}
			}

			for _, path := range []string{"/kv/primary", "/kv/..%2Fprimary", "/kv/../primary", "/primary-school", "/primary/a", "/Primary"} {
				if got := c.Do(http.MethodGet, url+path, "").Status; got != http.StatusOK {
					t.Errorf("GET %s: status = %d, want 200", path, got)
				}
			}
		})
	}
}

func TestShippedProxiesDropForgedForwardingHeaders(t *testing.T) {
	t.Parallel()
	names := []string{
		"X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Forwarded-Port", "X-Forwarded-Prefix",
		"X-Forwarded-Ssl", "X-Forwarded-User", "Forwarded", "X-Real-IP",
	}
	var forged []string
	for _, name := range names {
		forged = append(forged, name+": forged")
	}

	for _, proxy := range shippedProxies() {
		t.Run(proxy.Name, func(t *testing.T) {
			t.Parallel()
			c, url := proxy.startBefore(t, echoHeaders)

			for _, method := range []string{http.MethodGet, http.MethodPost} {
				got := receivedHeaders(c, method, url+"/headers", forged...)
				for _, name := range names {
					if values := strings.Join(got.Values(name), ","); strings.Contains(values, "forged") {
						t.Errorf("%s: the handler received %s: %s", method, name, values)
					}
				}
				// Envoy replaces a loopback address with the host's own.
				if _, err := netip.ParseAddr(got.Get("X-Forwarded-For")); err != nil {
					t.Errorf("%s: X-Forwarded-For is not a single address: %v", method, err)
				}
				if scheme := got.Get("X-Forwarded-Proto"); scheme != "http" {
					t.Errorf("%s: X-Forwarded-Proto = %q, want http", method, scheme)
				}
			}
		})
	}
}

// This follows each file's instructions for trusting a proxy in front of it.
func TestShippedProxiesCanTrustAnotherProxy(t *testing.T) {
	t.Parallel()
	sent := map[string]string{"X-Forwarded-For": "192.0.2.7", "X-Forwarded-Host": "shop.example", "X-Forwarded-Proto": "https"}
	var headers []string
	for name, value := range sent {
		headers = append(headers, name+": "+value)
	}

	for _, proxy := range shippedProxies() {
		t.Run(proxy.Name, func(t *testing.T) {
			t.Parallel()
			edits := []string{"0.0.0.0/32", "127.0.0.0/8"}
			if proxy.Program == "envoy" {
				edits = []string{"xff_num_trusted_hops: 0", "xff_num_trusted_hops: 1", "- remove_on_match", "# - remove_on_match"}
			}
			c, url := proxy.startBefore(t, echoHeaders, edits...)

			for _, method := range []string{http.MethodGet, http.MethodPost} {
				got := receivedHeaders(c, method, url+"/headers", headers...)
				for name, want := range sent {
					if first, _, _ := strings.Cut(got.Get(name), ","); first != want {
						t.Errorf("%s: %s = %q, want it to start with %s", method, name, got.Values(name), want)
					}
				}
			}
		})
	}
}
