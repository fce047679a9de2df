// Command revisions compares the performance of the working tree with an earlier revision. It runs
// two copies of the old build alongside the new one and interleaves their measurements, so that a
// real difference can be told apart from noise. It exits with status 1 if any metric has regressed.
// "make compare" runs it from the repository root.
//
// With --upgrade ("make upgrade"), it instead checks that a running cluster can be upgraded from
// that revision.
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
	minRounds = 3 // run at least this many rounds, even if time runs out
	idleEvery = 3 // rounds between measurements of idle connection memory
)

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("revisions", stderr, func() (func(*harness.Program) error, error) {
		f := flag.NewFlagSet("revisions", flag.ContinueOnError)
		base := f.String("base", "", "revision to compare with, such as HEAD~1")
		seconds := f.Int("seconds", 720, fmt.Sprintf("total time, with building; at least %d rounds are measured", minRounds))
		testUpgrade := f.Bool("upgrade", false, "upgrade a running cluster from that revision, instead of measuring")
		withTokens := f.Bool("tokens", false, "with --upgrade, make the cluster require tokens")
		if err := cmdline.ParseFlags(f, args, stderr); err != nil {
			return nil, err
		}

		if *base == "" {
			return nil, errors.New("no revision to compare with: set BASE=REVISION")
		}
		if *seconds < 1 || *seconds > 3600 {
			return nil, fmt.Errorf("--seconds %d: must be from 1 to 3600", *seconds)
		}

		if *testUpgrade {
			return func(p *harness.Program) error { return upgrade(p, *base, *withTokens, stdout) }, nil
		}
		deadline := time.Now().Add(time.Duration(*seconds) * time.Second)
		return func(p *harness.Program) error { return compare(p, *base, deadline, stdout) }, nil
	})
}

// compare benchmarks the builds until the deadline and prints the results.
func compare(p *harness.Program, base string, deadline time.Time, stdout io.Writer) error {
	debug.SetGCPercent(400) // leave more CPU for the servers
	builds, err := buildAll(p, base)
	if err != nil {
		return err
	}

	var res results
	var problems []string
	measure := func(name string, fn func(harness.T, []buildDir)) {
		if problem := p.Run(name, func(p *harness.Program) { fn(p, builds) }); problem != "" {
			problems = append(problems, name+": "+problem)
		}
	}

	for last := time.Duration(0); res.rounds < minRounds || time.Now().Add(last).Before(deadline); {
		start := time.Now()
		if res.rounds%idleEvery == 0 {
			measure("idle connections", res.measureIdle)
		}
		measure(fmt.Sprintf("round %d", res.rounds+1), res.runRound)
		if len(problems) >= minRounds {
			return fmt.Errorf("%d measurements failed:\n  %s", len(problems), strings.Join(problems, "\n  "))
		}
		last = time.Since(start)
		p.Logf("round %d took %.0f s, %.0f s are left", res.rounds, last.Seconds(), max(time.Until(deadline).Seconds(), 0))
	}

	comparisons := res.comparisons()
	table, regressions := report(comparisons)
	fmt.Fprintf(stdout, "\nold: %s, new: the present tree. Medians of %d turns in %d rounds. CPU time is per request.\n\n%s\n",
		base, res.rounds*turnsPerRound, res.rounds, table)
	for _, problem := range problems {
		fmt.Fprintf(stdout, "- not measured: %s\n", problem)
	}

	if want := 5*len(workloads()) + 2; len(comparisons) < want {
		return fmt.Errorf("no result: only %d of %d figures could be measured", len(comparisons), want)
	}
	if regressions > 0 {
		return fmt.Errorf("worse than before: %d of the figures; if they are close to what is allowed, measure again for longer",
			regressions)
	}
	fmt.Fprintln(stdout, "The new build is as fast as before.")
	return nil
}
