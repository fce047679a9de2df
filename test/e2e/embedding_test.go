package e2e

import (
	"bufio"
	"context"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// The Go files in docs/guides/go-service.md must compile as a separate module and pass their own
// test.
func TestDocumentedGoServiceWorks(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-v")
	cmd.Dir = harness.GuideService(t, "../..")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("go test: %v\n%s", err, out)
	}

	// One of our dependencies changes the standard logger's format, so check that the application
	// still gets the default.
	for _, want := range []string{"--- PASS: Test", `\d/\d\d \S+ sending mail to ada@example.org`} {
		if !regexp.MustCompile(want).Match(out) {
			t.Errorf("go test output does not match %q:\n%s", want, out)
		}
	}
}

// startGuidesNginx runs the server block in docs/guides/proxies.md in front of c's balancer, and returns its URL.
func startGuidesNginx(t *testing.T, c *harness.Cluster) string {
	t.Helper()
	_, block, _ := strings.Cut(readRepoFile(t, "docs/guides/proxies.md"), "```nginx\n")
	block, _, _ = strings.Cut(block, "```")
	block = strings.NewReplacer("listen 80;", "listen 127.0.0.1:8080;", "127.0.0.1:8080", c.Frontend, "10.0.0.0/24", "127.0.0.1").Replace(block)

	config := "daemon off; master_process off; pid nginx.pid; events {}\nhttp {\naccess_log off;\n"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "scgi", "uwsgi"} {
		config += kind + "_temp_path " + kind + ";\n"
	}

	proxy, dir := proxyNamed(t, "nginx"), t.TempDir()
	proxy.ConfigFile = "nginx.conf"
	if err := os.WriteFile(filepath.Join(dir, proxy.ConfigFile), []byte(config+block+"}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return "http://" + proxy.Start(t, c, dir)
}

func TestGuidesLivePageWorksBehindGuidesNginx(t *testing.T) {
	t.Parallel()
	proxyNamed(t, "nginx")
	c := harness.Start(t, harness.Options{Programs: harness.GuidePrograms(t, "../..")})
	url := startGuidesNginx(t, c)

	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/live/events?since=", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Accept", "text/event-stream")
	resp, err := new(http.Transport).RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	lines := bufio.NewScanner(resp.Body)
	awaitEvent := func(want string) {
		t.Helper()
		for !strings.Contains(lines.Text(), want) {
			if !lines.Scan() {
				t.Fatalf("no event contained %s: %v", want, lines.Err())
			}
		}
	}
	awaitEvent(`"reset":true`)

	if like := c.Do(http.MethodPost, url+"/api/likes/ada", ""); like.Status != http.StatusOK {
		t.Fatalf("like: status = %d, want 200", like.Status)
	}
	awaitEvent(`"likes/ada"`)
}
