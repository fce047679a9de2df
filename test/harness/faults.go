package harness

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// faultList tracks the faults injected into a node. They are written, one per line, to a file named
// "fault" in the node's data directory; see node/internal/disk/storage/faults.go.
type faultList struct {
	mu    sync.Mutex
	lines []string
}

// InjectFault injects a fault, such as "hang" or "error" for the disk, and returns a function that
// removes it. It requires Options.Faults.
func (p *Process) InjectFault(fault string) (heal func()) {
	p.t.Helper()
	p.updateFaults(func(lines []string) []string { return append(lines, fault) })
	return func() {
		p.updateFaults(func(lines []string) []string {
			if i := slices.Index(lines, fault); i >= 0 {
				lines = slices.Delete(lines, i, i+1)
			}
			return lines
		})
	}
}

// HealFaults removes all injected faults.
func (p *Process) HealFaults() { p.updateFaults(func([]string) []string { return nil }) }

// Faulty reports whether any injected fault is active.
func (p *Process) Faulty() bool {
	p.faults.mu.Lock()
	defer p.faults.mu.Unlock()
	return len(p.faults.lines) > 0
}

func (p *Process) updateFaults(change func(lines []string) []string) {
	p.t.Helper()
	p.faults.mu.Lock()
	defer p.faults.mu.Unlock()
	p.faults.lines = change(p.faults.lines)
	if err := p.writeFaults(); err != nil {
		p.t.Fatalf("injecting faults %q into %s: %v", p.faults.lines, p.Name, err)
	}
}

// SwapData calls change to replace the node's data directory, preserving any injected faults. The
// node must not be running.
func (p *Process) SwapData(change func(dir string) error) {
	p.t.Helper()
	p.updateFaults(func(lines []string) []string {
		if err := change(p.Dir); err != nil {
			p.t.Fatalf("replace the data directory of %s: %v", p.Name, err)
		}
		return lines
	})
}

// writeFaults replaces the fault file atomically so that the node never sees a partial write.
func (p *Process) writeFaults() error {
	file := filepath.Join(p.Dir, "fault")
	if len(p.faults.lines) == 0 {
		if err := os.Remove(file); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}

	tmp := p.Dir + ".fault"
	if err := os.WriteFile(tmp, []byte(strings.Join(p.faults.lines, "\n")), 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, file)
}
