package command_test

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// letters is an endless reader.
type letters struct{}

func (letters) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = 'a'
	}
	return len(p), nil
}

func TestEndlessInputIsRefused(t *testing.T) {
	if harness.Race {
		t.Skip("after each read from the pipe, encoding/json copies its buffer onto itself, which only the race detector pays for")
	}

	unused := harness.FreePorts(t, 1)[0]
	for args, want := range map[string]string{
		"kv put a":                    "limit of 32 MiB",
		"kv txn":                      "limit of 200 MiB",
		"kv import":                   "object 1: it is larger than the limit of 200 MiB",
		"doctor --from -":             "limit of 32 MiB",
		"doctor --from /dev/stdin":    "limit of 32 MiB",
		"--check --config /dev/stdin": "larger than 256 KiB",
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], strings.Fields(args)...)
		cmd.Env = childEnv(unused)
		cmd.Stdin = io.MultiReader(strings.NewReader(`{"key":"`), io.LimitReader(letters{}, 210<<20))
		out, _ := cmd.CombinedOutput()

		if status := cmd.ProcessState.ExitCode(); status != 1 {
			t.Errorf("%s: exit status = %d, want 1", args, status)
		}
		if !strings.Contains(string(out), want) {
			t.Errorf("%s: output = %.500q, want it to contain %q", args, out, want)
		}
	}
}
