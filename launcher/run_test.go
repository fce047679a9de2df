package launcher_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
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
	"go.uber.org/zap"
)

func itoa(n int) string { return strconv.Itoa(n) }

// killProcess kills a process directly, bypassing dengine-up.
func signal(t *testing.T, pid int) {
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
func gone(t *testing.T, cfg launcher.Config, pids []int) {
	t.Helper()
	for _, pid := range pids {
		if harness.Lives(pid) {
			t.Errorf("process %d is still running after shutdown", pid)
		}
	}
	if _, err := os.Lstat(cfg.Socket); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("socket %s still exists after shutdown", cfg.Socket)
	}

	left, err := os.ReadDir(cfg.TempDir)
	if err != nil || len(left) > 0 {
		t.Errorf("left in the temporary directory: %v (%v)", left, err)
	}
}

func TestUpServesAndLeavesNothing(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3, 5} {
		t.Run(itoa(nodes), func(t *testing.T) {
			t.Parallel()
			c := up(t, func(cfg *launcher.Config) { cfg.Nodes = nodes })

			s := c.led()
			e, _ := c.events.first(0, report.EventReady)
			if len(s.Nodes) != nodes || !s.Ready || !s.Temporary || e.Status == nil ||
				e.Status.Leader == "" || e.Status.Term == s.Term && e.Status.Leader != s.Leader {
				t.Errorf("status = %+v, event = %+v; want %d ready nodes, temporary data and the same leader", s, e, nodes)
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
			if err != nil || info.Mode().Perm() != 0o600 {
				t.Errorf("socket: got %v, %v, want mode 600", info, err)
			}
			for _, n := range s.Nodes {
				if !strings.HasPrefix(n.Log, s.Dir) || !strings.Contains(read(t, n.Log), `"msg":"node is up"`) {
					t.Errorf("log file of %s: got %s, want one in %s that says that the node is up", n.Name, n.Log, s.Dir)
				}
			}

			c.cancel()
			if err := c.waitEnd(); err != nil {
				t.Error(err)
			}
			gone(t, c.cfg, pids(s))
		})
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

// failingWriter accepts the ready event, fails the next write with ENOSPC and fails all later ones
// with EPIPE.
type closedOutput struct{ ready, full chan struct{} }

func (d closedOutput) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "are ready after") {
		close(d.ready)
		return len(p), nil
	}

	select {
	case <-d.full:
		return 0, syscall.EPIPE
	default:
		close(d.full)
		return 0, syscall.ENOSPC
	}
}

// A broken output pipe stops the cluster, but a full disk does not.
func TestClosedOutputEndsTheCluster(t *testing.T) {
	t.Parallel()
	var cfg launcher.Config
	var err error
	for range 5 { // retry if another test grabs one of our ports
		cfg = config(t)
		out := closedOutput{make(chan struct{}), make(chan struct{})}
		done := make(chan error, 1)
		ctx, cancel := context.WithTimeout(t.Context(), deadline)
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
				t.Errorf("kill failed after the output returned ENOSPC: %v", err)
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
	gone(t, cfg, nil)
}

func TestDownReturnsAfterTheEnd(t *testing.T) {
	t.Parallel()
	c := up(t, nil)
	s := c.status()

	if _, err := c.Send(t.Context(), "down", nil, 0); err != nil {
		t.Fatal(err)
	}

	gone(t, c.cfg, pids(s))
	if err := c.waitEnd(); err != nil {
		t.Error(err)
	}
	if _, err := c.Status(t.Context()); !errors.Is(err, control.ErrNotRunning) {
		t.Errorf("Status after shutdown = %v, want ErrNotRunning", err)
	}
}

func TestNodeThatDoesNotStart(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.NodeArgs = []string{"--bogus"}

	err := run(t, cfg).waitEnd()
	if err == nil || !regexp.MustCompile(`^n[1-3] exited \(code 1\) while starting; last lines of output:\n  (.*\n)*.*-bogus`).MatchString(err.Error()) {
		t.Fatalf("Run gives %v, want the node that exited and its last lines, with -bogus", err)
	}
	gone(t, cfg, nil)
	if left := children(t, filepath.Join(harness.Programs(t), "dengine-node"), *cfg.PortOffset); len(left) > 0 {
		t.Errorf("processes %v are still running after the failed start", left)
	}
}

// findProcesses returns the PIDs of all instances of program that use the given port offset.
func children(t *testing.T, program string, offset int) []int {
	t.Helper()
	var out []int
	files, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}

	mark := fmt.Sprintf("127.0.0.1:%d", 9081+offset)
	for _, f := range files {
		line, err := os.ReadFile(f)
		if err == nil && strings.HasPrefix(string(line), program+"\x00") && strings.Contains(string(line), mark) {
			pid, _ := strconv.Atoi(strings.Split(f, "/")[2])
			out = append(out, pid)
		}
	}
	return out
}

func TestClusterThatIsNotReadyInTime(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.Wait = 2e9
	cfg.NodeCommand = "sh -c 'echo {id} is slow; exec sleep 1h'"

	err := run(t, cfg).waitEnd()
	if err == nil || !regexp.MustCompile(`not ready after 2s \(--wait\): n1 is failing its health check: (.*\n)+n2 .*\n  n2 is slow\nn3 .*\n  n3 is slow$`).MatchString(err.Error()) {
		t.Errorf("Run gives %v, want not ready after 2s, with the last lines of each node", err)
	}
	gone(t, cfg, nil)
}

func TestEndWhileStarting(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*running){
		"context cancelled": func(c *running) { c.cancel() },
		"down command": func(c *running) {
			if _, err := c.Send(t.Context(), "down", nil, 0); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := config(t)
			cfg.NodeCommand = "sleep 1h"
			c := run(t, cfg)
			harness.Until(t, "the nodes are started", func() bool {
				s, err := c.Status(t.Context())
				return err == nil && s.Nodes[2].PID != 0
			})
			c.refused("kill", "n1", "still starting")

			end(c)
			if err := c.waitEnd(); err != nil {
				t.Error(err)
			}
			gone(t, cfg, nil)
		})
	}
}

func TestEveryPortConflictIsListed(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	var held []string
	for _, base := range []int{8080, 8082, 9083, 10001} {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", base+*cfg.PortOffset))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		held = append(held, l.Addr().String())
	}

	err := run(t, cfg).waitEnd()

	var conflict *process.PortConflictError
	if !errors.As(err, &conflict) || len(conflict.Ports) != len(held) {
		t.Fatalf("Run gives %v, want a conflict of %d ports", err, len(held))
	}
	me := fmt.Sprintf("(pid %d)", os.Getpid())
	for i, want := range []string{held[1] + " (HTTP of n2)", held[3] + " (health of n1)", held[2] + " (Raft of n3)", held[0] + " (HTTP of the balancer)"} {
		if !strings.Contains(err.Error(), want+": used by ") || !strings.Contains(err.Error(), me) {
			t.Errorf("conflict %d: %q and %q are not in:\n%v", i, want, me, err)
		}
	}
	if !strings.Contains(err.Error(), "nothing was started") || !regexp.MustCompile(`or use other ports:\n  dengine-up --port-offset \d+$`).MatchString(err.Error()) {
		t.Errorf("Run gives %q, want it to say that nothing was started and to name a free offset", err)
	}
	gone(t, cfg, nil)
}

func TestNodesThatIgnoreSIGTERMAreKilled(t *testing.T) {
	t.Parallel()
	c := up(t, func(cfg *launcher.Config) {
		cfg.NodeCommand = harness.StubbornNode(t)
		cfg.Grace = 3e8
	})

	if m := c.do("stop", "n2"); !strings.Contains(m, "SIGKILL") {
		t.Errorf("stop says %q, want it to name SIGKILL", m)
	}

	c.do("start", "n2")
	s := c.status()
	c.cancel()
	if err := c.waitEnd(); err != nil {
		t.Error(err)
	}
	gone(t, c.cfg, pids(s))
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

func TestStuckTerminalDoesNotDelayTheEnd(t *testing.T) {
	t.Parallel()
	for range 5 { // retry if another test grabs one of our ports
		cfg := config(t)
		cfg.Nodes = 1
		out := stuckTerminal{make(chan struct{}), make(chan struct{})}
		done := make(chan error, 1)
		ctx, cancel := context.WithTimeout(t.Context(), deadline)
		defer cancel()
		go func() { done <- launcher.Run(ctx, cfg, out, zap.NewNop()) }()

		var err error
		select {
		case <-out.ready:
			cancel()
			end := time.NewTimer(deadline)
			defer end.Stop()
			select {
			case err = <-done:
			case <-end.C:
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
		gone(t, cfg, nil)
		return
	}

	t.Fatal("every attempt to start the cluster hit a port conflict")
}
