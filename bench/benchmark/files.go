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

// Write writes the files into a directory.
func (f Files) Write(dir string) error {
	var errs []error
	for name, text := range f {
		errs = append(errs, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	return errors.Join(errs...)
}

// Check returns an error if a file in the directory is missing or has another text.
func (f Files) Check(dir string) error {
	var errs []error
	for name, want := range f {
		got, err := os.ReadFile(filepath.Join(dir, name))
		if err == nil && string(got) != want {
			err = fmt.Errorf(`%s differs from the stored results: run "make bench REDRAW=1"`, name)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
