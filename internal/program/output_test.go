package program_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/internal/program"
)

func TestOutputCheck(t *testing.T) {
	errCommand := errors.New("the command failed")
	for _, tt := range []struct {
		name                 string
		change               bool
		failWrite, failClose bool
		returned, want       error
	}{
		{name: "success", change: true},
		{name: "ignored write error", failWrite: true, want: os.ErrClosed},
		{name: "ignored write error after a change", change: true, failWrite: true, want: program.ErrUnprinted},
		{name: "close error after a change", change: true, failClose: true, want: program.ErrUnprinted},
		{name: "failed change", change: true, failWrite: true, returned: errCommand, want: errCommand},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, err := os.Create(filepath.Join(t.TempDir(), "out"))
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()

			out := program.NewOutput(f)
			if tt.change {
				out.MarkChange()
			}
			if tt.failWrite {
				f.Close()
			}
			fmt.Fprintln(out, "result")
			if tt.failClose {
				f.Close()
			}

			if err := out.Check(tt.returned); !errors.Is(err, tt.want) {
				t.Errorf("Check = %v, want %v", err, tt.want)
			}
		})
	}
}
