package e2e

import (
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// The web application in examples/recipes/shop.py and its counterpart in the Go client's example must
// pick up settings changes, count visitors, respect a lock and exit cleanly on SIGTERM.
func TestExampleAppsWork(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	db, err := client.New(client.Config{URLs: []string{c.Frontend}, Timeout: harness.WaitTimeout})
	if err != nil {
		t.Fatal(err)
	}

	for language, command := range map[string]func(t *testing.T, port string) *exec.Cmd{"Go": goShop, "Python": pythonShop} {
		t.Run(language, func(t *testing.T) {
			if _, err := db.DeletePrefix(t.Context(), "shop/"); err != nil {
				t.Fatal(err)
			}

			address := harness.FreePorts(t, 1)[0]
			_, port, _ := net.SplitHostPort(address)
			shop := command(t, port)
			shop.Env = append(harness.CleanEnv(t.TempDir()), "DENGINE_URL="+c.Frontend, "PYTHONPATH=../../client/python")
			shop.Stderr = t.Output()
			if err := shop.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = shop.Wait() })
			visitShop(t, db, "http://"+address)

			_ = shop.Process.Signal(syscall.SIGTERM)
			defer time.AfterFunc(harness.WaitTimeout, func() { _ = shop.Process.Kill() }).Stop()
			if err := shop.Wait(); err != nil {
				t.Errorf("application exited with %v on SIGTERM, want status 0", err)
			}
		})
	}
}

func visitShop(t *testing.T, db *client.Client, url string) {
	waitForBody := func(method, path, want string) {
		t.Helper()
		harness.Until(t, "the response "+want, func() bool {
			req, _ := http.NewRequestWithContext(t.Context(), method, url+path, nil)
			req.Close = true
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return false
			}
			defer resp.Body.Close()
			body, _ := io.ReadAll(resp.Body)
			return strings.HasPrefix(string(body), want)
		})
	}

	waitForBody(http.MethodGet, "/", "Hello, visitor 2\n")

	if _, err := db.Put(t.Context(), "shop/settings/greeting", "Welcome", 0); err != nil {
		t.Fatal(err)
	}
	waitForBody(http.MethodGet, "/", "Welcome, visitor")

	lock, err := db.Lock(t.Context(), "shop/report", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	waitForBody(http.MethodPost, "/report", "a report is being written")
	if err := lock.Release(); err != nil {
		t.Fatal(err)
	}
	waitForBody(http.MethodPost, "/report", "the report is written")
}

func goShop(t *testing.T, port string) *exec.Cmd {
	t.Helper()
	text, err := os.ReadFile("../../client/example_service_test.go")
	if err != nil {
		t.Fatal(err)
	}
	source := strings.NewReplacer(
		"package client_test",
		"package main",
		"func Example()",
		"func main()",
		"3000",
		port,
	).Replace(string(text))

	program := filepath.Join(t.TempDir(), "shop")
	if err := os.WriteFile(program+".go", []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("go", "build", "-ldflags=-s -w", "-o", program, program+".go").CombinedOutput(); err != nil {
		t.Fatalf("build the example: %v\n%s", err, out)
	}
	return exec.CommandContext(t.Context(), program)
}

func pythonShop(t *testing.T, port string) *exec.Cmd {
	t.Helper()
	python, err := harness.LookPath("python3")
	if err != nil {
		harness.Skip(t, err)
	}

	program := strings.ReplaceAll(readRepoFile(t, recipesDir+"/shop.py"), "8000", port)
	return exec.CommandContext(t.Context(), python, "-B", "-c", program)
}
