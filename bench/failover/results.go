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

// The names of the files of results, without their extensions.
const (
	failoverName = "failover"
	hostileName  = "hostile"
)

// origin says how a row was measured. Each row has its own, because long runs are done in parts.
type origin struct {
	Date    string            `json:"date"`
	Command string            `json:"command,omitempty"`
	Machine benchmark.Machine `json:"machine"`
	Version string            `json:"version,omitempty"` // of the proxy, unless it is dengine-lb
}

// newOrigin returns the origin of rows that are measured now.
func newOrigin(o options) origin {
	return origin{Date: time.Now().UTC().Format(time.DateOnly), Command: command(o), Machine: benchmark.ThisMachine()}
}

// record has the figures of one fault or attack through one proxy.
type record[F any] struct {
	Fault   string `json:"fault"` // as in --fault
	Front   string `json:"front"` // as in --front
	Origin  origin `json:"origin"`
	Figures F      `json:"figures"`
}

// results has the newest record of each fault and proxy.
type results[F any] struct {
	file    string
	records []record[F]
}

// readResults reads the results with a name from a directory. Without a file, they are empty.
func readResults[F any](dir, name string) (*results[F], error) {
	r := &results[F]{file: filepath.Join(dir, name+".json")}
	return r, r.read()
}

// read replaces the records with those in the file, if it exists.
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

// find returns the record of a fault and a proxy, or nil.
func (r *results[F]) find(fault, front string) *record[F] {
	i := r.index(fault, front)
	if i < 0 {
		return nil
	}
	return &r.records[i]
}

// ofFault returns the records of a fault, in the order of the proxies.
func (r *results[F]) ofFault(fault string) []record[F] {
	var out []record[F]
	for _, front := range failover.Fronts() {
		if found := r.find(fault, front.Name); found != nil {
			out = append(out, *found)
		}
	}
	return out
}

// store replaces the record of the same fault and proxy, and keeps all others. It writes the file,
// the tables and the charts at once, so that an interrupted run keeps its finished rows.
func (r *results[F]) store(newest record[F]) error {
	if err := r.read(); err != nil { // another run may have stored rows meanwhile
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

// redraw writes the tables and charts of the results in a directory.
func redraw(dir string) error {
	files, err := generate(dir)
	if err != nil {
		return err
	}
	return files.Write(dir)
}

// generate returns the tables and charts of the results in a directory.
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
