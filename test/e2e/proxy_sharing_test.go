package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// addOtherSite has a function for each proxy that combines our configuration with a user's site. The
// site listens on SITE, forwards to UPSTREAM and has no other settings, so it inherits whatever we leak.
var addOtherSite = map[string]func(ours string) string{
	"haproxy": func(ours string) string {
		return ours + "\nlisten shop\n bind SITE\n server web UPSTREAM\n"
	},
	"nginx": func(ours string) string {
		// The upstream has a name that we might be tempted to use too.
		return strings.Replace(ours, "\nhttp {", `
			http {
				access_log ACCESS_LOG;
				upstream health { server UPSTREAM; }
				server {
					listen SITE;
					location / { proxy_pass http://health; }

					# The default paths need root.
					client_body_temp_path shop1;
					proxy_temp_path shop2;
					fastcgi_temp_path shop3;
					uwsgi_temp_path shop4;
					scgi_temp_path shop5;
				}`, 1)
	},
	"caddy": func(ours string) string {
		return ours + "\nhttp://SITE {\n bind 127.0.0.1\n reverse_proxy UPSTREAM\n}\n"
	},
}

func TestProxyConfigsLeaveOtherSitesAlone(t *testing.T) {
	t.Parallel()
	for _, proxy := range proxyConfigs {
		if proxy.Program == "envoy" {
			continue // its listeners inherit nothing from each other
		}
		t.Run(proxy.Name, func(t *testing.T) {
			t.Parallel()
			proxy.skipIfMissing(t)
			checkOtherSite(t, proxy)
		})
	}
}

func checkOtherSite(t *testing.T, proxy proxyConfig) {
	addrs, dir := harness.FreePorts(t, 2), t.TempDir()
	site, upstream, accessLog := addrs[0], addrs[1], filepath.Join(dir, "access.log")
	var attempts atomic.Int32
	serve(t, upstream, func(w http.ResponseWriter, r *http.Request) {
		attempts.Add(1)
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, r.Header.Get("X-Forwarded-For"))
	})

	text := addOtherSite[proxy.Program](readRepoFile(t, proxy.ConfigFile))
	text = strings.NewReplacer("SITE", site, "UPSTREAM", upstream, "ACCESS_LOG", accessLog).Replace(text)
	proxy.ConfigFile = "shared.conf"
	if err := os.WriteFile(filepath.Join(dir, proxy.ConfigFile), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	c := harness.Prepare(t, harness.Options{NoLB: true}) // only used to allocate ports
	startFakeNodes(t, c)
	frontend := proxy.Start(t, c, dir)
	waitForResponse(c, http.MethodPut, "http://"+frontend+"/ready", "x", http.StatusOK, "")
	harness.WaitForPort(t, "the other site", site)

	resp := c.Do(http.MethodPost, "http://"+site+"/pay", "amount=5")
	if got := attempts.Load(); got != 1 {
		t.Errorf("the other site's POST ran %d times, want 1", got)
	}
	if resp.Body != "" && proxy.Program != "caddy" { // Caddy adds the header by default
		t.Errorf("the other site received X-Forwarded-For %q, want no such header", resp.Body)
	}
	if proxy.Program == "nginx" {
		harness.Until(t, "the other site's request is logged", func() bool {
			log, _ := os.ReadFile(accessLog)
			return strings.Contains(string(log), "POST /pay")
		})
	}
}

// Serving a site with automatic HTTPS takes ports 80 and 443, so compare Caddy's settings instead.
func TestCaddyfileKeepsOtherSitesCertificatesAndLogs(t *testing.T) {
	t.Parallel()
	caddy, err := harness.LookPath("caddy")
	if err != nil {
		harness.Skip(t, err)
	}

	file := filepath.Join(t.TempDir(), "Caddyfile")
	text := readRepoFile(t, "deploy/proxies/Caddyfile") + "\nshop.example.org {\n\tlog\n}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	settings, err := exec.Command(caddy, "adapt", "--config", file).Output()
	if err != nil {
		t.Fatalf("caddy adapt: %v", err)
	}

	for _, unwanted := range []string{`"automatic_https":{"disable`, `"level":`} {
		if strings.Contains(string(settings), unwanted) {
			t.Errorf("Caddy's settings contain %s, which affects the other site", unwanted)
		}
	}
}

func TestKeepalivedConfigHasNoGlobalSettings(t *testing.T) {
	t.Parallel()
	var blocks []string
	for line := range strings.Lines(readRepoFile(t, "deploy/keepalived.conf")) {
		if name, ok := strings.CutSuffix(line, " {\n"); ok && !strings.HasPrefix(name, " ") {
			blocks = append(blocks, name)
		}
	}

	if diff := cmp.Diff([]string{"vrrp_script dengine_lb", "vrrp_instance dengine"}, blocks); diff != "" {
		t.Errorf("top-level blocks (-want +got):\n%s", diff)
	}
}
