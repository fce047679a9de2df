// Command chaos injects faults into clusters under load and checks what their clients observed. It
// is normally run with "make chaos". It exits with status 1 if a guarantee was violated or a round
// could not be completed.
package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"github.com/dengine/dengine/test/chaos"
	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
)

func main() {
	harness.EnterNamespace()
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("chaos", stderr, func() (func(*harness.Program) error, error) {
		o, err := parseOptions(args, stderr)
		if err != nil {
			return nil, err
		}
		setups, err := plan(o)
		return func(p *harness.Program) error { return runAll(p, o, setups, stdout) }, err
	})
}

// runAll runs all rounds, o.jobs at a time, and reports the results.
func runAll(p *harness.Program, o options, setups []chaos.Setup, stdout io.Writer) error {
	results, err := openResultLog(o.resultsFile, o.resume)
	if err != nil {
		return err
	}
	defer results.close()

	rows, errs := make([]chaos.Row, len(setups)), make([]error, len(setups))
	next := make(chan int)
	var wg sync.WaitGroup
	for range o.jobs {
		wg.Go(func() {
			for i := range next {
				if p.Halted() {
					continue
				}
				rows[i], errs[i] = results.runOrSkip(setups[i], func() chaos.Row { return runRound(p, setups[i]) }, p.Halted)
				p.Logf("round %d of %d, %s, seed %d: %s", i+1, len(setups), rows[i].Fault, rows[i].Seed, rows[i].Verdict)
			}
		})
	}

	for i := range setups {
		next <- i
	}
	close(next)
	wg.Wait()

	return report(o, rows, errs, stdout)
}

// report prints the results and returns an error if any round failed.
func report(o options, rows []chaos.Row, errs []error, stdout io.Writer) error {
	var failures []string
	for i, r := range rows {
		if r.Verdict != chaos.Passed {
			failures = append(failures, fmt.Sprintf("round %d: %s\n    repeat: %s", i+1, r.Verdict, r.Command))
		}
		if errs[i] != nil {
			failures = append(failures, fmt.Sprintf("round %d: %v", i+1, errs[i]))
		}
	}

	if err := chaos.WriteTable(stdout, rows); err != nil {
		return fmt.Errorf("write the table: %w", err)
	}
	if o.summaryFile != "" {
		if err := writeSummary(o, rows); err != nil {
			return fmt.Errorf("write the summary: %w", err)
		}
	}

	if len(failures) > 0 {
		return fmt.Errorf("failed rounds:\n  %s", strings.Join(failures, "\n  "))
	}
	return nil
}

func writeSummary(o options, rows []chaos.Row) error {
	var out bytes.Buffer
	if err := chaos.WriteSummary(&out, o.command(), rows); err != nil {
		return err
	}
	return os.WriteFile(o.summaryFile, out.Bytes(), 0o644)
}

// runRound runs one round, treating an incomplete round as a failure.
func runRound(p *harness.Program, s chaos.Setup) chaos.Row {
	var row chaos.Row
	problem := p.Run(fmt.Sprintf("%s at %s", nemesis.Names(s.Faults), s.Reads), func(p *harness.Program) {
		row = chaos.Run(p, harness.Start(p, s.Options()), s)
	})
	problem, _, _ = strings.Cut(problem, "\n") // the rest, such as log output, has already been printed

	switch {
	case row.Verdict == "":
		return chaos.Unfinished(s, problem)
	case row.Verdict == chaos.Passed && problem != "":
		row.Verdict = problem
	}
	return row
}
