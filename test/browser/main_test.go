// Package browser tests the balancer's live page in a real browser. It is a separate module to keep
// chromedp out of dengine's dependencies. Run it with "make test-browser".
package browser

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// openCluster runs dengine-up with args and opens its live page.
func openCluster(t *testing.T, args ...string) (*browser, *harness.Launcher) {
	t.Helper()
	findChromium(t)

	up := harness.Up(t, args...)
	b := openBrowser(t, strings.Fields(up.Row("live page"))[0])
	b.waitForText("#subline", "^All 3 nodes are serving")
	return b, up
}

func apiURL(up *harness.Launcher) string { return fmt.Sprintf("http://127.0.0.1:%d", 8080+up.Offset) }

// run runs a dengine-up command, which must succeed.
func run(t *testing.T, up *harness.Launcher, args ...string) {
	t.Helper()
	if _, stderr, code := up.Run(args...); code != 0 {
		t.Fatalf("dengine-up %v exited with code %d: %s", args, code, stderr)
	}
}

// startCommand runs a command that the page suggests, until the test ends.
func startCommand(t *testing.T, up *harness.Launcher, line string) {
	t.Helper()
	cmd := up.Shell("exec env " + line)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
}

// followerOf returns a node other than the leader.
func followerOf(leader string) string {
	if leader == "n1" {
		return "n2"
	}
	return "n1"
}

// startBalancer runs dengine-lb for the duration of the test. It returns the live page's URL and
// the client address.
func startBalancer(t *testing.T, args ...string) (page, api string) {
	t.Helper()
	findChromium(t)

	ports := harness.FreePorts(t, 2)
	balancer := exec.Command(filepath.Join(harness.Programs(t), "dengine-lb"),
		append(args, "--listen", ports[0], "--admin-listen", ports[1])...)
	if err := balancer.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = balancer.Process.Kill(), balancer.Wait() })
	return "http://" + ports[1], ports[0]
}

// startWriters writes in the background until the test finishes, and returns a counter of
// acknowledged writes. Any error fails the test.
func startWriters(t *testing.T, api string) *atomic.Int64 {
	t.Helper()
	var acked atomic.Int64
	var clients sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	for i := range 4 {
		clients.Go(func() {
			client := &http.Client{Transport: new(http.Transport)}
			defer client.CloseIdleConnections()
			for ctx.Err() == nil {
				req, err := http.NewRequestWithContext(ctx, http.MethodPut, fmt.Sprintf("%s/kv/%d", api, i), strings.NewReader("x"))
				if err != nil {
					t.Error(err)
					return
				}

				resp, err := client.Do(req)
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					t.Errorf("background write failed: %v", err)
					return
				}
				_ = resp.Body.Close()
				if resp.StatusCode != http.StatusOK {
					t.Errorf("background write: status = %d, want 200", resp.StatusCode)
					return
				}
				acked.Add(1)
			}
		})
	}

	t.Cleanup(func() { cancel(); clients.Wait() })
	return &acked
}
