package terminal_test

import (
	"io"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program"
	"github.com/dengine/dengine/internal/program/terminal"
)

func TestNullDeviceIsNotATerminal(t *testing.T) {
	t.Parallel()
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()

	for name, stream := range map[string]io.Writer{
		"/dev/null":           null,
		"output to /dev/null": program.NewOutput(null),
		"output to a buffer":  program.NewOutput(new(strings.Builder)),
	} {
		if terminal.Is(stream) {
			t.Errorf("Is(%s) = true, want false", name)
		}
	}
}
