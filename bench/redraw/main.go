// Command redraw regenerates every table of figures and every chart from the results in
// bench/results. "make redraw" runs it from the repository root.
//
// Changing this program does not start a new revision of the results, so it must only format them.
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/dengine/dengine/bench/benchmark"
)

const resultsDir = "bench/results"

// docs lists the handwritten pages that contain generated tables.
var docs = []string{"README.md", "docs/performance.md"}

// generatedHeader starts every file that is generated as a whole. It is a valid comment in both Markdown and SVG.
const generatedHeader = `<!-- Generated from the stored results by "make redraw". Do not edit. -->` + "\n\n"

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "redraw:", err)
		os.Exit(1)
	}
}

func run() error {
	files, err := generate()
	if err != nil {
		return err
	}
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(name, []byte(text), 0o644))
	}
	return err
}

// generate returns what each page and chart should contain, keyed by its path.
func generate() (map[string]string, error) {
	var readErr error
	read := func(name string) benchmark.Results {
		r, err := benchmark.Read(resultsDir, name)
		readErr = errors.Join(readErr, err)
		return r
	}

	files := map[string]string{}
	for _, generated := range []map[string]string{pages(read), charts(read)} {
		for name, text := range generated {
			files[filepath.Join(resultsDir, name)] = generatedHeader + text
		}
	}

	tables := docTables(read)
	for _, name := range docs {
		page, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		if files[name], err = benchmark.FillTables(string(page), tables); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return files, readErr
}
