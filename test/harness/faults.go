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

// faultList has the active faults of a node built with Options.Faults, one on each line of the file "fault" in its data
// directory (node/internal/disk/storage/faults.go).
type faultList struct {
	mu    sync.Mutex
	lines []string
}

// Fault adds a fault to a node built with Options.Faults, such as "hang" or "error" for its disk. heal removes this
// fault.
func (p *Process) Fault(what string) (heal func()) {
	p.t.Helper()
	p.changeFaults(func(lines []string) []string { return append(lines, what) })
	return func() {
		p.changeFaults(func(lines []string) []string {
			if i := slices.Index(lines, what); i >= 0 {
				lines = slices.Delete(lines, i, i+1)
			}
			return lines
		})
	}
}

// HealFaults removes all faults of the node.
func (p *Process) HealFaults() { p.changeFaults(func([]string) []string { return nil }) }

// Faulty reports whether the node has a fault.
func (p *Process) Faulty() bool {
	p.faults.mu.Lock()
	defer p.faults.mu.Unlock()
	return len(p.faults.lines) > 0
}

func (p *Process) changeFaults(change func(lines []string) []string) {
	p.t.Helper()
	p.faults.mu.Lock()
	defer p.faults.mu.Unlock()
	p.faults.lines = change(p.faults.lines)
	if err := p.writeFaults(); err != nil {
		p.t.Fatalf("faults %q in %s: %v", p.faults.lines, p.Name, err)
	}
}

// SwapData calls change to replace the data directory of a process that does not run. The node keeps its faults.
func (p *Process) SwapData(change func(dir string) error) {
	p.t.Helper()
	p.changeFaults(func(lines []string) []string {
		if err := change(p.Dir); err != nil {
			p.t.Fatalf("replace the data directory of %s: %v", p.Name, err)
		}
		return lines
	})
}

// writeFaults replaces the file by a rename, so that the node never reads a part of it.
func (p *Process) writeFaults() error {
	file := filepath.Join(p.Dir, "fault")
	if len(p.faults.lines) == 0 {
		if err := os.Remove(file); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	half := p.Dir + ".fault"
	if err := os.WriteFile(half, []byte(strings.Join(p.faults.lines, "\n")), 0o600); err != nil {
		return err
	}
	return os.Rename(half, file)
}
