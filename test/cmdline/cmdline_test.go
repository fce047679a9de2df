package cmdline_test

import (
	"errors"
	"flag"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
)

func TestRun(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]struct {
		code   int
		prints string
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

		if code != want.code || !strings.Contains(stderr.String(), want.prints) || want.prints == "" && stderr.Len() > 0 {
			t.Errorf("%s: exit %d, %q; want %+v", args, code, stderr.String(), want)
		}
	}
}

func TestChoose(t *testing.T) {
	t.Parallel()
	all := []string{"a", "b", "c"}
	same := func(s string) string { return s }

	for list, want := range map[string]string{"": "a b c", "c,a": "a c"} {
		if got, err := cmdline.Choose(list, all, same); err != nil || strings.Join(got, " ") != want {
			t.Errorf("%q: got %v, %v, want %s", list, got, err, want)
		}
	}

	if _, err := cmdline.Choose("a,x", all, same); err == nil || !strings.Contains(err.Error(), `unknown name "x": want one of a, b, c`) {
		t.Errorf("Choose with an unknown name: got %v, want an error that names it and lists a, b, c", err)
	}
}
