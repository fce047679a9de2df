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

// T is the subset of testing.TB that the harness needs. It is also implemented by Program.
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

// logSaver is optionally implemented by a T that saves process logs instead of printing them.
type logSaver interface{ SaveLog(name, text string) }

// halter is optionally implemented by a T that can be interrupted, after which no new processes may
// be started.
type halter interface{ Halted() bool }

// Program implements T for standalone commands. Its cleanups run when the body returns, fails or is
// interrupted.
type Program struct {
	out    io.Writer
	name   string
	parent *Program // nil at the top level

	mu       sync.Mutex
	failure  string // first error reported, if any
	cleanups []func()
	halted   bool
	logPath  string // directory for process logs, created lazily
}

var _ T = (*Program)(nil)

// Main runs body, which can use the harness just like a test, and returns an exit code: 0 on
// success, 1 on failure, or 130 after SIGINT or SIGTERM. Errors and logs are written to out.
func Main(out io.Writer, body func(*Program)) int {
	p := &Program{out: out}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)

	done := make(chan struct{})
	go func() {
		defer close(done) // must be deferred because Fatal calls Goexit
		body(p)
	}()
	select {
	case <-done:
	case s := <-signals:
		fmt.Fprintf(out, "%v: stopping all processes\n", s)
		p.halt()
		p.cleanup()
		return 130 // body is still running, but can no longer start processes
	}

	p.cleanup()
	if p.Failed() {
		return 1
	}
	return 0
}

// Run runs body with a child Program and returns its first error message, or "" if it succeeds.
// Unlike with testing.T.Run, a failure does not propagate to the parent.
func (p *Program) Run(name string, body func(*Program)) (failure string) {
	sub := &Program{out: p.out, name: name, parent: p}
	p.Cleanup(sub.cleanup) // in case we are interrupted; otherwise a no-op

	done := make(chan struct{})
	go func() {
		defer close(done)
		body(sub)
	}()
	<-done

	sub.cleanup()
	return sub.failure
}

func (p *Program) halt() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.halted = true
}

// Halted reports whether the program has been interrupted and must not start new processes.
func (p *Program) Halted() bool {
	if p.parent != nil && p.parent.Halted() {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.halted
}

// cleanup runs the registered functions in reverse order.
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

// Helper implements T. It is a no-op, since Program does not print line numbers.
func (p *Program) Helper() {}

// Logf implements T. Output is suppressed after an interrupt.
func (p *Program) Logf(format string, args ...any) {
	if p.Halted() {
		return
	}
	prefix := ""
	if p.name != "" {
		prefix = p.name + ": "
	}
	fmt.Fprintf(p.out, "%s%s\n", prefix, strings.TrimSuffix(fmt.Sprintf(format, args...), "\n"))
}

// Errorf implements T.
func (p *Program) Errorf(format string, args ...any) {
	p.mu.Lock()
	if p.failure == "" {
		p.failure = fmt.Sprintf(format, args...)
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
	return p.failure != ""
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

// SaveLog writes a process's log to a directory that survives cleanup. The directory's path is
// printed on first use.
func (p *Program) SaveLog(name, text string) {
	if p.Halted() {
		return
	}

	dir, err := p.logDir()
	if err != nil {
		p.Errorf("save the log of %s: %v", name, err)
		return
	}
	if err := os.WriteFile(filepath.Join(dir, name+".log"), []byte(text), 0o600); err != nil {
		p.Errorf("save the log of %s: %v", name, err)
	}
}

// logDir returns the log directory, creating it and printing its path on first use.
func (p *Program) logDir() (string, error) {
	p.mu.Lock()
	dir, err := p.logPath, error(nil)
	if dir == "" {
		dir, err = os.MkdirTemp("", "dengine-logs-")
		p.logPath = dir
		defer p.Logf("process logs are in %s", dir)
	}
	p.mu.Unlock()
	return dir, err
}
