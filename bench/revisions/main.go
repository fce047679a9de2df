// Command revisions compares the speed of the programs in this directory with that of an earlier
// revision. It runs the old build twice at the same time as the new one, and measures all three in
// alternation, so that the noise of the machine is visible next to the difference. "make compare"
// runs it from the root of the repository. For "make upgrade", it checks instead that a running
// cluster can be upgraded from that revision.
//
// The exit code is 1 if a figure is worse than before.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
)

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

const (
	minRounds = 3 // rounds that are measured even if the time is over
	idleEvery = 3 // the memory of idle connections is measured before one of so many rounds
)

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("revisions", stderr, func() (func(*harness.Program) error, error) {
		f := flag.NewFlagSet("revisions", flag.ContinueOnError)
		base := f.String("base", "", "revision to compare with, such as HEAD~1")
		seconds := f.Int("seconds", 720, fmt.Sprintf("total time, with building; at least %d rounds are measured", minRounds))
		upgrades := f.Bool("upgrade", false, "upgrade a running cluster from that revision, instead of measuring")
		if err := cmdline.ParseFlags(f, args, stderr); err != nil {
			return nil, err
		}
		if *base == "" {
			return nil, errors.New("no revision to compare with: set BASE=REVISION")
		}
		if *seconds < 1 || *seconds > 3600 {
			return nil, fmt.Errorf("--seconds %d: must be from 1 to 3600", *seconds)
		}
		if *upgrades {
			return func(p *harness.Program) error { return upgrade(p, *base, stdout) }, nil
		}
		end := time.Now().Add(time.Duration(*seconds) * time.Second)
		return func(p *harness.Program) error { return compare(p, *base, end, stdout) }, nil
	})
}

// compare measures until the end, and prints the result.
func compare(p *harness.Program, base string, end time.Time, stdout io.Writer) error {
	debug.SetGCPercent(400) // so that the load takes less CPU time from the servers
	builds, err := build(p, base)
	if err != nil {
		return err
	}
	var f figures
	var problems []string
	measure := func(name string, what func(harness.T, []program)) {
		if problem := p.Run(name, func(p *harness.Program) { what(p, builds) }); problem != "" {
			problems = append(problems, name+": "+problem)
		}
	}
	for last := time.Duration(0); f.rounds < minRounds || time.Now().Add(last).Before(end); {
		began := time.Now()
		if f.rounds%idleEvery == 0 {
			measure("idle connections", f.idle)
		}
		measure(fmt.Sprintf("round %d", f.rounds+1), f.round)
		if len(problems) >= minRounds {
			return fmt.Errorf("%d measurements failed:\n  %s", len(problems), strings.Join(problems, "\n  "))
		}
		last = time.Since(began)
		p.Logf("round %d took %.0f s, %.0f s are left", f.rounds, last.Seconds(), max(time.Until(end).Seconds(), 0))
	}
	lines := f.lines()
	table, worse := report(lines)
	fmt.Fprintf(stdout, "\nold: %s, new: the present tree. Medians of %d turns in %d rounds. CPU time is per request.\n\n%s\n", base, f.turn, f.rounds, table)
	for _, problem := range problems {
		fmt.Fprintf(stdout, "- not measured: %s\n", problem)
	}
	if want := 5*len(workloads()) + 2; len(lines) < want {
		return fmt.Errorf("no result: only %d of %d figures could be measured", len(lines), want)
	}
	if worse > 0 {
		return fmt.Errorf("worse than before: %d of the figures; if they are close to what is allowed, measure again for longer", worse)
	}
	fmt.Fprintln(stdout, "The new build is as fast as before.")
	return nil
}
