package benchmark

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// Files has the texts of the tables and charts that are generated from stored results, by the name
// of their file.
type Files map[string]string

// generatedMark is the first line of each file. It is a comment in Markdown and in SVG.
const generatedMark = `<!-- Generated from the stored results by "make redraw". Do not edit. -->` + "\n\n"

// Write writes the files into a directory, and marks them as generated.
func (f Files) Write(dir string) error {
	var errs []error
	for name, text := range f {
		errs = append(errs, os.WriteFile(filepath.Join(dir, name), []byte(generatedMark+text), 0o644))
	}
	return errors.Join(errs...)
}

// Check returns an error if a file in the directory is missing or has another text.
func (f Files) Check(dir string) error {
	var errs []error
	for name, want := range f {
		got, err := os.ReadFile(filepath.Join(dir, name))
		if err == nil && string(got) != generatedMark+want {
			err = fmt.Errorf(`%s differs from the stored results: run "make redraw"`, name)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
