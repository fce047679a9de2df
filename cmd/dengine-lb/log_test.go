package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// startWithBlockedOutput starts dengine-lb with stdout and stderr connected to a pipe that is
// already full. It returns the command and the read end of the pipe.
func startWithBlockedOutput(t *testing.T, args ...string) (*exec.Cmd, *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	_ = w.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
	_, _ = w.Write(make([]byte, 1<<20))

	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), runMainEnv+"=1")
	cmd.Stdout = w
	cmd.Stderr = w
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	watchdog := time.AfterFunc(testTimeout, func() { _ = cmd.Process.Kill() })
	t.Cleanup(func() {
		watchdog.Stop()
		_ = cmd.Wait()
		_ = r.Close()
	})
	return cmd, r
}

// A blocked log must not stall requests, and its backlog must be flushed before the process exits.
func TestFullLogPipeDoesNotStallRequests(t *testing.T) {
	t.Parallel()
	for _, accessLog := range []string{"stdout", "-"} {
		t.Run(accessLog, func(t *testing.T) { testBlockedLog(t, accessLog) })
	}
}

func testBlockedLog(t *testing.T, accessLog string) {
	app := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer app.Close()
	listen := freeAddr(t)
	cmd, out := startWithBlockedOutput(t, "--listen", listen, "--admin-listen", "127.0.0.1:0",
		"--access-log", accessLog, "--primary-path", "/primary", app.URL)

	c := http.Client{Timeout: testTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	served := 0
	harness.Until(t, "ten responses", func() bool {
		if resp, err := c.Get("http://" + listen + "/page"); err == nil {
			_ = resp.Body.Close()
			served++
		}
		return served == 10
	})

	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	log, _ := io.ReadAll(out)

	text := strings.Trim(string(log), "\x00")
	if got := strings.Count(text, `"/page"`); got != served {
		t.Errorf("access log contains %d requests, want %d:\n%s", got, served, text)
	}
	wantOutput(t, text, "draining")
}

func TestBalancerExitsOnFatalErrorEvenIfLogPipeIsFull(t *testing.T) {
	t.Parallel()
	cmd, _ := startWithBlockedOutput(t, "--nonsense")
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 1 {
		t.Errorf("balancer with an unknown flag and a full log pipe exited with %v, want exit status 1", err)
	}
}
