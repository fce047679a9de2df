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
	return origin{Date: time.Now().UTC().Format(time.DateOnly), Command: command(o), Machine: benchmark.CurrentMachine()}
}

// A record holds the results for one fault or attack on one frontend.
type record[S any] struct {
	Fault    string `json:"fault"` // name accepted by --fault
	Frontend string `json:"front"` // name accepted by --front
	Origin   origin `json:"origin"`
	Stats    S      `json:"figures"`
}

// results holds the latest record for each combination of fault and frontend.
type results[S any] struct {
	file    string
	records []record[S]
}

// readResults loads the named results from dir. A missing file is treated as empty.
func readResults[S any](dir, name string) (*results[S], error) {
	r := &results[S]{file: filepath.Join(dir, name+".json")}
	return r, r.read()
}

// read reloads the records from the file, if it exists.
func (r *results[S]) read() error {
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

func (r *results[S]) index(fault, frontend string) int {
	return slices.IndexFunc(r.records, func(old record[S]) bool { return old.Fault == fault && old.Frontend == frontend })
}

// find returns the record for the given fault and frontend, or nil if there is none.
func (r *results[S]) find(fault, frontend string) *record[S] {
	i := r.index(fault, frontend)
	if i < 0 {
		return nil
	}
	return &r.records[i]
}

// forFault returns the records for a fault, in the same order as failover.Frontends.
func (r *results[S]) forFault(fault string) []record[S] {
	var out []record[S]
	for _, frontend := range failover.Frontends() {
		if rec := r.find(fault, frontend.Name); rec != nil {
			out = append(out, *rec)
		}
	}
	return out
}

// store adds a record, replacing any earlier one for the same fault and frontend. It updates the
// file, tables and charts immediately so that completed rows survive an interrupted run.
func (r *results[S]) store(rec record[S]) error {
	if err := r.read(); err != nil { // another run may have updated the file
		return err
	}

	if i := r.index(rec.Fault, rec.Frontend); i >= 0 {
		r.records[i] = rec
	} else {
		r.records = append(r.records, rec)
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
	attacks, err := readResults[attackStats](dir, hostileName)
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
