package harness

import (
	"errors"
	"fmt"
	"os"
)

// Skipper is a T that supports skipping.
type Skipper interface {
	T
	Name() string
	Skip(args ...any)
}

// Skip skips a test because a required program or privilege is missing. Since go test only reports
// skips with -v, it also appends the reason to the file named by DENGINE_TEST_SKIPS, which "make
// test" prints.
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
