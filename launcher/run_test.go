package launcher_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/dengine/dengine/test/harness"
	"github.com/prometheus/procfs"
	"go.uber.org/zap"
)

func itoa(n int) string { return strconv.Itoa(n) }

// killProcess kills a process directly, bypassing dengine-up.
func killProcess(t *testing.T, pid int) {
	t.Helper()
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
}

// pids returns the PIDs of the nodes and the balancer.
func pids(s report.Status) []int {
	var out []int
	for _, n := range s.Nodes {
		out = append(out, n.PID)
	}
	if s.Balancer != nil {
		out = append(out, s.Balancer.PID)
	}
	return out
}

// wantCleanedUp checks that Run left no processes or files behind.
func wantCleanedUp(t *testing.T, cfg launcher.Config, pids []int) {
	t.Helper()
	for _, pid := range pids {
		if harness.Alive(pid) {
			t.Errorf("process %d is still running after shutdown", pid)
		}
	}
	if _, err := os.Lstat(cfg.Socket); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("socket %s still exists after shutdown", cfg.Socket)
	}

	entries, err := os.ReadDir(cfg.TempDir)
	if err != nil {
		t.Fatal(err)
	}
	if len(entries) > 0 {
		t.Errorf("temporary directory contains %v after shutdown, want it empty", entries)
	}
}

func TestLauncherStartsWorkingClusterAndCleansUp(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3, 5} {
		t.Run(fmt.Sprintf("nodes=%d", nodes), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, func(cfg *launcher.Config) { cfg.Nodes = nodes })

			s := c.waitForLeader()
			if len(s.Nodes) != nodes {
				t.Errorf("status lists %d nodes, want %d", len(s.Nodes), nodes)
			}
			if !s.Ready {
				t.Error("status reports that the cluster is not ready after startup")
			}
			if !s.Temporary {
				t.Error("status reports a permanent data directory, want a temporary one by default")
			}

			switch e, _ := c.events.first(0, report.EventReady); {
			case e.Status == nil:
				t.Error("the ready event does not include a status")
			case e.Status.Leader == "":
				t.Error("the ready event does not report a leader")
			case e.Status.Term == s.Term && e.Status.Leader != s.Leader:
				t.Errorf("leader in the ready event = %s, want %s", e.Status.Leader, s.Leader)
			}

			resp, err := http.Post("http://"+s.Balancer.HTTP+"/kv", "application/json", strings.NewReader(`{"key":"a","value":"b"}`))
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				t.Errorf("POST /kv returned status %d, want 200", resp.StatusCode)
			}

			info, err := os.Stat(c.cfg.Socket)
			if err != nil {
				t.Fatal(err)
			}
			if got := info.Mode().Perm(); got != 0o600 {
				t.Errorf("socket mode = %#o, want 0600", got)
			}
			for _, n := range s.Nodes {
				if !strings.HasPrefix(n.Log, s.Dir) {
					t.Errorf("log file of %s = %s, want a path under %s", n.Name, n.Log, s.Dir)
				}
				wantContains(t, "log of "+n.Name, readFile(t, n.Log), `"msg":"node is up"`)
			}

			c.cancel()
			if err := c.wait(); err != nil {
				t.Error(err)
			}
			wantCleanedUp(t, c.cfg, pids(s))
		})
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

// failingWriter accepts the ready event, fails the next write with ENOSPC and fails all later ones
// with EPIPE.
type failingWriter struct{ ready, full chan struct{} }

func (w failingWriter) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "are ready after") {
		close(w.ready)
		return len(p), nil
	}

	select {
	case <-w.full:
		return 0, syscall.EPIPE
	default:
		close(w.full)
		return 0, syscall.ENOSPC
	}
}

// A broken output pipe stops the cluster, but a full disk does not.
func TestLauncherStopsClusterIfOutputPipeBreaks(t *testing.T) {
	t.Parallel()
	var cfg launcher.Config
	var err error
	for range 5 { // retry if another test grabs one of our ports
		cfg = newConfig(t)
		out := failingWriter{make(chan struct{}), make(chan struct{})}
		done := make(chan error, 1)
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		go func() { done <- launcher.Run(ctx, cfg, out, zap.NewNop()) }()

		select {
		case <-out.ready:
			client := control.NewClient(cfg.Socket)
			if _, err := client.Send(t.Context(), "kill", []string{"lb"}, 0); err != nil {
				t.Error(err)
			}
			<-out.full
			if _, err := client.Send(t.Context(), "kill", []string{"n2"}, 0); err != nil {
				t.Errorf("the kill command failed while the launcher's output was on a full disk: %v", err)
			}
			err = <-done
		case err = <-done:
		}

		if ctx.Err() != nil {
			t.Fatal("the cluster did not stop after its output pipe broke")
		}
		var conflict *process.PortConflictError
		if !errors.As(err, &conflict) {
			break
		}
	}

	if err != nil {
		t.Error(err)
	}
	wantCleanedUp(t, cfg, nil)
}

func TestDownCommandWaitsForShutdown(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)
	s := c.status()

	if _, err := c.Send(t.Context(), "down", nil, 0); err != nil {
		t.Fatal(err)
	}

	wantCleanedUp(t, c.cfg, pids(s))
	if err := c.wait(); err != nil {
		t.Error(err)
	}
	if _, err := c.Status(t.Context()); !errors.Is(err, control.ErrNotRunning) {
		t.Errorf("Status after shutdown = %v, want ErrNotRunning", err)
	}
}

func TestLauncherFailsIfNodeExitsDuringStartup(t *testing.T) {
	t.Parallel()
	cfg := newConfig(t)
	cfg.NodeArgs = []string{"--bogus"}

	err := launch(t, cfg).wait()
	wantErrorMatch(t, "Run", err, `^n[1-3] exited \(code 1\) while starting; last lines of output:\n  (.*\n)*.*-bogus`)
	wantCleanedUp(t, cfg, nil)
	if leaked := findProcesses(t, filepath.Join(harness.Programs(t), "dengine-node"), *cfg.PortOffset); len(leaked) > 0 {
		t.Errorf("processes %v are still running after the failed start", leaked)
	}
}

// findProcesses returns the PIDs of all instances of program that use the given port offset.
func findProcesses(t *testing.T, program string, offset int) []int {
	t.Helper()
	var out []int
	procs, err := procfs.AllProcs()
	if err != nil && runtime.GOOS == "linux" {
		t.Fatal(err)
	}

	raftAddr := fmt.Sprintf("127.0.0.1:%d", 9081+offset)
	for _, proc := range procs {
		args, _ := proc.CmdLine() // fails if the process has just exited
		if len(args) > 0 && args[0] == program && strings.Contains(strings.Join(args, " "), raftAddr) {
			out = append(out, proc.PID)
		}
	}
	return out
}

func TestStartupTimeoutListsUnreadyNodes(t *testing.T) {
	t.Parallel()
	cfg := newConfig(t)
	cfg.Wait = 2 * time.Second
	cfg.NodeCommand = "sh -c 'echo {id} is slow; exec sleep 1h'"

	err := launch(t, cfg).wait()
	wantErrorMatch(t, "Run", err,
		`not ready after 2s \(--wait\): n1 is failing its health check: (.*\n)+n2 .*\n  n2 is slow\nn3 .*\n  n3 is slow$`)
	wantCleanedUp(t, cfg, nil)
}

func TestShutdownDuringStartupIsClean(t *testing.T) {
	t.Parallel()
	for name, shutdown := range map[string]func(*testCluster){
		"context cancelled": func(c *testCluster) { c.cancel() },
		"down command": func(c *testCluster) {
			if _, err := c.Send(t.Context(), "down", nil, 0); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := newConfig(t)
			cfg.NodeCommand = "sleep 1h"
			c := launch(t, cfg)
			harness.Until(t, "the nodes are started", func() bool {
				s, err := c.Status(t.Context())
				return err == nil && s.Nodes[2].PID != 0
			})
			c.wantRejected("kill", "n1", "still starting")

			shutdown(c)
			if err := c.wait(); err != nil {
				t.Error(err)
			}
			wantCleanedUp(t, cfg, nil)
		})
	}
}

func TestEveryPortConflictIsListed(t *testing.T) {
	t.Parallel()
	cfg := newConfig(t)
	var held []string
	for _, base := range []int{8080, 8082, 9083, 10001} {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", base+*cfg.PortOffset))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		held = append(held, l.Addr().String())
	}

	err := launch(t, cfg).wait()

	var conflict *process.PortConflictError
	if !errors.As(err, &conflict) {
		t.Fatalf("Run with busy ports = %v, want a PortConflictError", err)
	}
	if len(conflict.Ports) != len(held) {
		t.Fatalf("got %d port conflicts, want %d: %v", len(conflict.Ports), len(held), err)
	}
	wantError(t, "Run", err,
		"nothing was started",
		held[0]+" (HTTP of the balancer): used by ",
		held[1]+" (HTTP of n2): used by ",
		held[2]+" (Raft of n3): used by ",
		held[3]+" (health of n1): used by ",
		fmt.Sprintf("(pid %d)", os.Getpid()))
	wantErrorMatch(t, "Run", err, `or use other ports:\n  dengine-up --port-offset \d+$`)
	wantCleanedUp(t, cfg, nil)
}

func TestNodesThatIgnoreSIGTERMAreKilled(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) {
		cfg.NodeCommand = harness.StubbornNodeCommand(t)
		cfg.Grace = 300 * time.Millisecond
	})

	wantContains(t, "output of stop", c.do("stop", "n2"), "SIGKILL")

	c.do("start", "n2")
	s := c.status()
	c.cancel()
	if err := c.wait(); err != nil {
		t.Error(err)
	}
	wantCleanedUp(t, c.cfg, pids(s))
}

// stuckTerminal accepts the ready event and then blocks all writes until release is closed.
type stuckTerminal struct {
	ready, release chan struct{}
}

func (s stuckTerminal) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "is ready after") {
		close(s.ready)
		return len(p), nil
	}
	<-s.release
	return len(p), nil
}

func TestStuckTerminalDoesNotBlockShutdown(t *testing.T) {
	t.Parallel()
	for range 5 { // retry if another test grabs one of our ports
		cfg := newConfig(t)
		cfg.Nodes = 1
		out := stuckTerminal{make(chan struct{}), make(chan struct{})}
		done := make(chan error, 1)
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		go func() { done <- launcher.Run(ctx, cfg, out, zap.NewNop()) }()

		var err error
		select {
		case <-out.ready:
			cancel()
			timer := time.NewTimer(testTimeout)
			defer timer.Stop()
			select {
			case err = <-done:
			case <-timer.C:
				t.Error("Run did not return while the terminal was blocked")
				close(out.release)
				<-done
				return
			}
		case err = <-done:
		}
		close(out.release)

		var conflict *process.PortConflictError
		if errors.As(err, &conflict) {
			continue
		}
		if err != nil {
			t.Error(err)
		}
		wantCleanedUp(t, cfg, nil)
		return
	}

	t.Fatal("every attempt to start the cluster hit a port conflict")
}
