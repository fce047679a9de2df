package benchmark

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// Files maps the names of generated tables and charts to their contents.
type Files map[string]string

// generatedHeader is prepended to every file. It is a valid comment in both Markdown and SVG.
const generatedHeader = `<!-- Generated from the stored results by "make redraw". Do not edit. -->` + "\n\n"

// Write writes the files to dir, marking them as generated.
func (f Files) Write(dir string) error {
	var errs []error
	for name, text := range f {
		errs = append(errs, os.WriteFile(filepath.Join(dir, name), []byte(generatedHeader+text), 0o644))
	}
	return errors.Join(errs...)
}

// Check returns an error if any of the files is missing from dir or out of date.
func (f Files) Check(dir string) error {
	var errs []error
	for name, want := range f {
		got, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			errs = append(errs, err)
		} else if string(got) != generatedHeader+want {
			errs = append(errs, fmt.Errorf(`%s differs from the stored results: run "make redraw"`, name))
		}
	}
	return errors.Join(errs...)
}
