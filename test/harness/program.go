package harness

import (
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
)

// T is the part of testing.TB that the harness uses. Tests, benchmarks and Program implement it.
type T interface {
	Helper()
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
	Fatal(args ...any)
	Fatalf(format string, args ...any)
	Failed() bool
	Cleanup(func())
	TempDir() string
}

// keeper is a T that stores the logs of processes elsewhere than in its own output.
type keeper interface{ Keep(name, text string) }

// halter is a T that can forbid new processes while its body still runs.
type halter interface{ Halted() bool }

// Program is a T for programs that are not tests. Cleanups run when its body has ended, has failed, or is interrupted.
type Program struct {
	out    io.Writer
	name   string
	parent *Program // nil for the Program of Main

	mu       sync.Mutex
	problem  string // the first error; "": none
	cleanups []func()
	halted   bool
	logs     string // directory with the logs of processes; "": not created yet
}

var _ T = (*Program)(nil)

// Main runs body, which can use the harness as a test does, and returns the exit code: 0, 1 if body failed, or 130
// after SIGINT or SIGTERM. Errors and logs go to out.
func Main(out io.Writer, body func(*Program)) int {
	p := &Program{out: out}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	done := make(chan struct{})
	go func() {
		defer close(done) // deferred, because Fatal ends the goroutine
		body(p)
	}()
	select {
	case <-done:
	case s := <-signals:
		fmt.Fprintf(out, "%v: stopping all processes\n", s)
		p.halt()
		p.cleanup()
		return 130 // body runs until this process exits, but can start no process any more
	}
	p.cleanup()
	if p.Failed() {
		return 1
	}
	return 0
}

// Run runs body with a Program of its own, like testing.T.Run. It returns the first error of body, or "". Such an error
// does not make p fail.
func (p *Program) Run(name string, body func(*Program)) (problem string) {
	sub := &Program{out: p.out, name: name, parent: p}
	p.Cleanup(sub.cleanup) // needed after an interrupt; otherwise sub.cleanup has run before
	done := make(chan struct{})
	go func() {
		defer close(done)
		body(sub)
	}()
	<-done
	sub.cleanup()
	return sub.problem
}

func (p *Program) halt() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.halted = true
}

// Halted reports whether new processes are forbidden.
func (p *Program) Halted() bool {
	if p.parent != nil && p.parent.Halted() {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.halted
}

// cleanup runs the registered functions, the last one first.
func (p *Program) cleanup() {
	for {
		p.mu.Lock()
		if len(p.cleanups) == 0 {
			p.mu.Unlock()
			return
		}
		last := p.cleanups[len(p.cleanups)-1]
		p.cleanups = p.cleanups[:len(p.cleanups)-1]
		p.mu.Unlock()
		last()
	}
}

// Cleanup implements T.
func (p *Program) Cleanup(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cleanups = append(p.cleanups, f)
}

// Helper implements T. It does nothing, because a program prints no line numbers.
func (p *Program) Helper() {}

// Logf implements T. It prints nothing after an interrupt.
func (p *Program) Logf(format string, args ...any) {
	if p.Halted() {
		return
	}
	where := ""
	if p.name != "" {
		where = p.name + ": "
	}
	fmt.Fprintf(p.out, "%s%s\n", where, strings.TrimSuffix(fmt.Sprintf(format, args...), "\n"))
}

// Errorf implements T.
func (p *Program) Errorf(format string, args ...any) {
	p.mu.Lock()
	if p.problem == "" {
		p.problem = fmt.Sprintf(format, args...)
	}
	p.mu.Unlock()
	p.Logf(format, args...)
}

// Fatal implements T.
func (p *Program) Fatal(args ...any) {
	p.Errorf("%s", strings.TrimSuffix(fmt.Sprintln(args...), "\n"))
	runtime.Goexit()
}

// Fatalf implements T.
func (p *Program) Fatalf(format string, args ...any) {
	p.Errorf(format, args...)
	runtime.Goexit()
}

// Failed implements T.
func (p *Program) Failed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.problem != ""
}

// TempDir implements T.
func (p *Program) TempDir() string {
	if p.Halted() {
		runtime.Goexit()
	}
	dir, err := os.MkdirTemp("", "dengine-")
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			p.Errorf("clean up: %v", err)
		}
	})
	return dir
}

// Keep writes the log of a process into a directory that is not deleted, and prints the name of the directory.
func (p *Program) Keep(name, text string) {
	if p.Halted() {
		return
	}
	dir, err := p.logDir()
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, name+".log"), []byte(text), 0o600)
	}
	if err != nil {
		p.Errorf("save the log of %s: %v", name, err)
	}
}

// logDir returns the directory for logs. The first call creates it and prints its name.
func (p *Program) logDir() (string, error) {
	p.mu.Lock()
	dir, err := p.logs, error(nil)
	if dir == "" {
		dir, err = os.MkdirTemp("", "dengine-logs-")
		p.logs = dir
		defer p.Logf("the logs of the processes are in %s", dir)
	}
	p.mu.Unlock()
	return dir, err
}
