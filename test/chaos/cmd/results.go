package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/dengine/dengine/test/chaos"
)

// A resultLog appends each finished round to a file as a line of JSON, so that results survive an
// interrupted run.
type resultLog struct {
	mu     sync.Mutex
	file   *os.File             // nil if results are not being saved
	passed map[string]chaos.Row // keyed by Row.Command
}

// openResultLog opens the named file for appending. If name is empty, results are not saved. If
// resume is true, it first loads the rounds that have already passed.
func openResultLog(name string, resume bool) (*resultLog, error) {
	r := &resultLog{passed: map[string]chaos.Row{}}
	if name == "" {
		return r, nil
	}

	if resume {
		if err := r.loadPassed(name); err != nil {
			return nil, fmt.Errorf("read finished rounds: %w", err)
		}
	}

	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, fmt.Errorf("save finished rounds: %w", err)
	}
	r.file = f
	return r, nil
}

// loadPassed loads the passing rounds from the named file. Failed rounds are ignored so that they
// run again.
func (r *resultLog) loadPassed(name string) error {
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()

	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20)
	for n := 1; lines.Scan(); n++ {
		var row chaos.Row
		if err := json.Unmarshal(lines.Bytes(), &row); err != nil {
			return fmt.Errorf("line %d: %w", n, err)
		}
		if row.Verdict == chaos.Passed {
			r.passed[row.Command] = row
		}
	}
	return lines.Err()
}

// runOrSkip returns the stored result if the round has already passed. Otherwise it runs the round
// and saves the result, unless the round was interrupted.
func (r *resultLog) runOrSkip(s chaos.Setup, run func() chaos.Row, interrupted func() bool) (chaos.Row, error) {
	if row, ok := r.passed[s.Command()]; ok {
		return row, nil
	}

	row := run()
	if r.file == nil || interrupted() {
		return row, nil
	}

	line, err := json.Marshal(row)
	if err != nil {
		return row, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	_, err = r.file.Write(append(line, '\n'))
	return row, err
}

func (r *resultLog) close() {
	if r.file != nil {
		r.file.Close() // write errors have already been reported
	}
}
