package harness

import (
	"errors"
	"fmt"
	"os"
)

// Skipper is a T whose test can be skipped.
type Skipper interface {
	T
	Name() string
	Skip(args ...any)
}

// Skip skips a test because this machine lacks a program or a right. go test shows that only with
// -v, so Skip also appends a line to the file DENGINE_TEST_SKIPS, which "make test" prints.
func Skip(t Skipper, reason ...any) {
	t.Helper()
	text := fmt.Sprintln(reason...)
	if path := os.Getenv("DENGINE_TEST_SKIPS"); path != "" {
		if err := appendTo(path, "NOT TESTED: "+t.Name()+": "+text); err != nil {
			t.Fatal(err)
		}
	}
	t.Skip("NOT TESTED:", text)
}

func appendTo(path, text string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	return errors.Join(err, file.Close())
}
