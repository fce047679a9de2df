package main_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

const deadline = time.Minute

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// program is a running dengine-up.
type program struct {
	t      *testing.T
	cmd    *exec.Cmd
	dir    string // its TMPDIR
	offset int
	out    *harness.Buffer
	errs   *harness.Buffer
	done   chan struct{}
	code   int
}

// command returns a command with a port offset and a temporary directory.
func command(t *testing.T, dir string, offset int, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.Command(filepath.Join(harness.Programs(t), "dengine-up"), append(args, "--port-offset", fmt.Sprint(offset))...)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir, "XDG_RUNTIME_DIR=")
	return cmd
}

func tempDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "up-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func start(t *testing.T, args ...string) *program {
	t.Helper()
	p := &program{t: t, dir: tempDir(t), offset: freeOffset(t), out: &harness.Buffer{}, errs: &harness.Buffer{}, done: make(chan struct{})}
	p.cmd = command(t, p.dir, p.offset, args...)
	p.cmd.Stdout, p.cmd.Stderr = p.out, p.errs
	p.cmd.WaitDelay = deadline
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(p.done)
		p.cmd.Wait()
		p.code = p.cmd.ProcessState.ExitCode()
	}()
	t.Cleanup(func() {
		p.cmd.Process.Kill()
		<-p.done
		if t.Failed() {
			t.Logf("stdout:\n%s\nstderr:\n%s", p.out, p.errs)
		}
	})
	return p
}

// up starts a cluster and waits until it is ready. If another test takes a port meanwhile, up tries
// other ports.
func up(t *testing.T, args ...string) *program {
	t.Helper()
	for range 5 {
		p := start(t, args...)
		harness.Until(t, "ready or ended", func() bool {
			return p.ended() || strings.Contains(p.out.String(), "are ready after")
		})
		if !p.ended() {
			return p
		}
		if !strings.Contains(p.errs.String(), "in use") {
			t.Fatalf("dengine-up ended: %s", p.errs)
		}
	}
	t.Fatal("ports are taken again and again")
	return nil
}

func (p *program) ended() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// wait returns the exit code.
func (p *program) wait() int {
	p.t.Helper()
	select {
	case <-p.done:
		return p.code
	case <-time.After(deadline):
		p.cmd.Process.Signal(syscall.SIGQUIT) // to see its goroutines
		select {
		case <-p.done:
		case <-time.After(deadline):
		}
		p.t.Fatal("dengine-up does not end")
		return 0
	}
}

// ask runs a command for the same cluster, and returns its output and its exit code.
func (p *program) ask(args ...string) (stdout, stderr string, code int) {
	p.t.Helper()
	cmd := command(p.t, p.dir, p.offset, args...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		p.t.Fatal(err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// status has the fields of the JSON status that the tests need.
type status struct {
	Leader   string
	Quorum   struct{ OK bool }
	Nodes    []struct{ PID int }
	Balancer struct{ PID int }
}

func (p *program) status() status {
	p.t.Helper()
	out, errs, code := p.ask("status", "--json")
	var s status
	if err := json.Unmarshal([]byte(out), &s); err != nil || (code == 0) != (s.Quorum.OK && s.Leader != "") {
		p.t.Fatalf("status --json: got exit %d, %v, want JSON, and exit 0 exactly if there is a quorum and a leader:\n%s", code, err, errs)
	}
	return s
}

func (p *program) pids() []int {
	s := p.status()
	out := []int{s.Balancer.PID}
	for _, n := range s.Nodes {
		out = append(out, n.PID)
	}
	return out
}

// empty fails if processes or temporary data are left.
func (p *program) empty(pids []int) {
	p.t.Helper()
	for _, pid := range pids {
		if harness.Lives(pid) {
			p.t.Errorf("process %d is left", pid)
		}
	}
	filepath.WalkDir(p.dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() || strings.Contains(path, "dengine-up-") {
			p.t.Errorf("%s is left", path)
		}
		return nil
	})
}

func freeOffset(t *testing.T) int {
	t.Helper()
	return harness.FreeOffset(t, 9, 8080, 9080, 10000)
}

func within(t *testing.T, d time.Duration, what string, is func() bool) {
	t.Helper()
	end := time.NewTimer(d)
	defer end.Stop()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !is() {
		select {
		case <-tick.C:
		case <-end.C:
			t.Fatalf("not seen within %v: %s", d, what)
		}
	}
}
