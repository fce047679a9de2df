// Package cmdline handles flags and exit codes for the long-running tests and benchmarks, which run
// as standalone programs.
package cmdline

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

// Choose filters all down to the elements named in a comma-separated list, preserving their order.
// An empty list selects everything, and an unknown name is an error.
func Choose[E any](list string, all []E, name func(E) string) ([]E, error) {
	if list == "" {
		return all, nil
	}

	wanted := strings.Split(list, ",")
	var out []E
	var names []string
	for _, e := range all {
		names = append(names, name(e))
		if slices.Contains(wanted, name(e)) {
			out = append(out, e)
		}
	}

	for _, w := range wanted {
		if !slices.Contains(names, w) {
			return nil, fmt.Errorf("unknown name %q: want one of %s", w, strings.Join(names, ", "))
		}
	}
	return out, nil
}

// ParseFlags parses args and rejects any positional arguments.
func ParseFlags(f *flag.FlagSet, args []string, stderr io.Writer) error {
	f.SetOutput(stderr)
	if err := f.Parse(args); err != nil {
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q: see --help for the flags", f.Arg(0))
	}
	return nil
}

// Run runs a standalone test or benchmark and returns its exit code. It calls prepare to parse the
// command line, then runs the returned function under harness.Main. The exit code is 2 if prepare
// fails and 0 for --help.
func Run(name string, stderr io.Writer, prepare func() (work func(*harness.Program) error, err error)) int {
	work, err := prepare()
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintf(stderr, "%s: %v\n", name, err)
		return 2
	}

	defer harness.Cleanup()
	return harness.Main(stderr, func(p *harness.Program) {
		if err := work(p); err != nil {
			p.Fatal(err)
		}
	})
}
