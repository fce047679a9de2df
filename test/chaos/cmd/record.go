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

// record appends each finished round to a file as a line of JSON, so that an interrupted run loses
// no results.
type record struct {
	mu     sync.Mutex
	file   *os.File             // nil: results are not saved
	passed map[string]chaos.Row // by command
}

// openRecord opens a file to append results, or none if name is empty. If resume is true, it reads
// the rounds that have passed.
func openRecord(name string, resume bool) (*record, error) {
	r := &record{passed: map[string]chaos.Row{}}
	if name == "" {
		return r, nil
	}
	if resume {
		if err := r.read(name); err != nil {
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

// read reads the rounds that have passed. The others run again.
func (r *record) read(name string) error {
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

// once runs a round and saves its result, unless the round has passed before. The result of an
// interrupted round is not saved.
func (r *record) once(s chaos.Setup, run func() chaos.Row, interrupted func() bool) (chaos.Row, error) {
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

func (r *record) close() {
	if r.file != nil {
		r.file.Close() // errors of writes were reported before
	}
}
