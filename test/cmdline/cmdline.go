// Package cmdline parses the command lines of the long tests and of the benchmarks, and runs them
// as programs.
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

// Choose returns the elements of all whose names are in list, in the order of all. The names in
// list are separated by commas. An empty list chooses all elements, and an unknown name is an
// error.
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

// ParseFlags parses the command line of a program that takes flags and no operands.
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

// Run runs a long test or a benchmark as a program, and returns its exit code. The function
// prepare parses the command line and returns the work. The exit code is 2 if prepare fails, 0 after
// --help, and otherwise that of harness.Main.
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
