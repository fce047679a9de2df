package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/stats"
)

// Base names of the result files.
const (
	failoverName = "failover"
	hostileName  = "hostile"
)

// An origin records when, where and how a row was measured. It is stored per row because long runs
// are done in stages.
type origin struct {
	Date    string            `json:"date"`
	Command string            `json:"command,omitempty"`
	Machine benchmark.Machine `json:"machine"`
	Version string            `json:"version,omitempty"` // version of the third-party frontend, if any
}

// newOrigin returns the origin for the current run.
func newOrigin(o options) origin {
	return origin{Date: time.Now().UTC().Format(time.DateOnly), Command: command(o), Machine: benchmark.ThisMachine()}
}

// A record holds the results for one fault or attack on one frontend.
type record[F any] struct {
	Fault   string `json:"fault"` // name accepted by --fault
	Front   string `json:"front"` // name accepted by --front
	Origin  origin `json:"origin"`
	Figures F      `json:"figures"`
}

// results holds the latest record for each combination of fault and frontend.
type results[F any] struct {
	file    string
	records []record[F]
}

// readResults loads the named results from dir. A missing file is treated as empty.
func readResults[F any](dir, name string) (*results[F], error) {
	r := &results[F]{file: filepath.Join(dir, name+".json")}
	return r, r.read()
}

// read reloads the records from the file, if it exists.
func (r *results[F]) read() error {
	text, err := os.ReadFile(r.file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	r.records = nil
	if err := json.Unmarshal(text, &r.records); err != nil {
		return fmt.Errorf("%s: %w", r.file, err)
	}
	return nil
}

func (r *results[F]) index(fault, front string) int {
	return slices.IndexFunc(r.records, func(old record[F]) bool { return old.Fault == fault && old.Front == front })
}

// find returns the record for the given fault and frontend, or nil if there is none.
func (r *results[F]) find(fault, front string) *record[F] {
	i := r.index(fault, front)
	if i < 0 {
		return nil
	}
	return &r.records[i]
}

// forFault returns the records for a fault, in the same order as failover.Frontends.
func (r *results[F]) ofFault(fault string) []record[F] {
	var out []record[F]
	for _, front := range failover.Fronts() {
		if found := r.find(fault, front.Name); found != nil {
			out = append(out, *found)
		}
	}
	return out
}

// store adds a record, replacing any earlier one for the same fault and frontend. It updates the
// file, tables and charts immediately so that completed rows survive an interrupted run.
func (r *results[F]) store(newest record[F]) error {
	if err := r.read(); err != nil { // another run may have updated the file
		return err
	}

	if i := r.index(newest.Fault, newest.Front); i >= 0 {
		r.records[i] = newest
	} else {
		r.records = append(r.records, newest)
	}

	if err := stats.Save(r.file, r.records); err != nil {
		return err
	}
	return redraw(filepath.Dir(r.file))
}

// redraw regenerates the tables and charts in dir.
func redraw(dir string) error {
	files, err := generate(dir)
	if err != nil {
		return err
	}
	return files.Write(dir)
}

// generate renders the tables and charts for the results stored in dir.
func generate(dir string) (benchmark.Files, error) {
	faults, err := readResults[failover.Row](dir, failoverName)
	if err != nil {
		return nil, err
	}
	attacks, err := readResults[attackFigures](dir, hostileName)
	if err != nil {
		return nil, err
	}

	return benchmark.Files{
		failoverName + ".md":  failoverPage(faults),
		failoverName + ".svg": failoverChart(faults).SVG(),
		hostileName + ".md":   hostilePage(attacks),
		hostileName + ".svg":  hostileChart(attacks).SVG(),
	}, nil
}
