package cmdline_test

import (
	"errors"
	"flag"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

func TestCommandReportsErrorsAndSetsExitCode(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]struct {
		code   int
		stderr string
	}{
		"--n 1":   {0, ""},
		"--n 2":   {1, "two is too many"},
		"--n 3":   {2, "counter: three is not allowed"},
		"--n x":   {2, "counter: invalid value"},
		"--n 1 4": {2, `counter: unexpected argument "4"`},
		"--m":     {2, "counter: flag provided but not defined"},
		"--help":  {0, "how many"},
	} {
		var stderr strings.Builder
		code := cmdline.Run("counter", &stderr, func() (func(*harness.Program) error, error) {
			f := flag.NewFlagSet("counter", flag.ContinueOnError)
			n := f.Int("n", 0, "how many")
			if err := cmdline.ParseFlags(f, strings.Fields(args), &stderr); err != nil {
				return nil, err
			}
			if *n == 3 {
				return nil, errors.New("three is not allowed")
			}

			return func(*harness.Program) error {
				if *n == 2 {
					return errors.New("two is too many")
				}
				return nil
			}, nil
		})

		if code != want.code {
			t.Errorf("%s: exit code = %d, want %d", args, code, want.code)
		}
		if !strings.Contains(stderr.String(), want.stderr) {
			t.Errorf("%s: stderr = %q, want it to contain %q", args, stderr.String(), want.stderr)
		}
		if want.stderr == "" && stderr.Len() > 0 {
			t.Errorf("%s: stderr = %q, want no output", args, stderr.String())
		}
	}
}

func TestItemsCanBeChosenByName(t *testing.T) {
	t.Parallel()
	all := []string{"a", "b", "c"}
	identity := func(s string) string { return s }

	for list, want := range map[string]string{"": "a b c", "c,a": "a c"} {
		got, err := cmdline.Choose(list, all, identity)
		if err != nil {
			t.Errorf("Choose(%q): %v", list, err)
			continue
		}
		if diff := cmp.Diff(strings.Fields(want), got); diff != "" {
			t.Errorf("Choose(%q) mismatch (-want +got):\n%s", list, diff)
		}
	}

	const wantErr = `unknown name "x": want one of a, b, c`
	if _, err := cmdline.Choose("a,x", all, identity); err == nil || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("Choose with an unknown name: error = %v, want it to contain %q", err, wantErr)
	}
}
