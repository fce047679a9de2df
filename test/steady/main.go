// Command steady checks that healthy clusters keep their leaders on an overloaded machine. Busy
// loops in a separate session compete for CPU with two clusters, one idle and one handling writes.
// Run it with "make steady".
//
// It exits with status 1 if a cluster has more than one election, a balancer fails /readyz, or the
// idle leader uses too much CPU compared with a busy one. With --pause, one election per node is allowed, but no request may
// fail.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/stats"
)

// Per-cluster limits.
const (
	maxElections           = 1
	maxElectionsWithPauses = 3   // each node has to adapt to the pauses separately
	maxIdleRatio           = 0.3 // an idle leader's CPU usage, relative to one at failover.ReferenceWriteRate
)

func main() {
	failover.MaybeSpin(os.Args[1:])
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("steady", stderr, func() (func(*harness.Program) error, error) {
		var overload failover.Overload
		f := flag.NewFlagSet("steady", flag.ContinueOnError)
		f.IntVar(&overload.Loops, "loops", 30, "number of endless loops")
		f.DurationVar(&overload.Duration, "for", 10*time.Minute, "how long the loops run")
		f.DurationVar(&overload.IdleDuration, "calm", time.Minute,
			"how long to measure the CPU time of an idle leader before the loops start; 0: do not measure it")
		f.DurationVar(&overload.Pause, "pause", 0, "stop each leader for this long, every 10 s")
		f.IntVar(&overload.WriteRate, "writes", 100, "writes per second to one of the two clusters")
		f.Func("node-arg", "an additional argument for every node, such as --node-arg=--heartbeat-timeout=2s (can be repeated)",
			func(arg string) error {
				overload.NodeArgs = append(overload.NodeArgs, arg)
				return nil
			})

		if err := cmdline.ParseFlags(f, args, stderr); err != nil {
			return nil, err
		}
		if overload.Loops < 0 || overload.Duration <= 0 || overload.WriteRate < 1 {
			return nil, fmt.Errorf("--loops %d, --for %v, --writes %d: want at least 0 loops, and positive values for the others",
				overload.Loops, overload.Duration, overload.WriteRate)
		}

		return func(p *harness.Program) error { return report(stdout, overload, overload.Measure(p)) }, nil
	})
}

// report prints the results and the cause of each election. It returns an error if any limit was
// exceeded.
func report(w io.Writer, overload failover.Overload, results []failover.OverloadResult) error {
	var cells [][]string
	var causes, problems []string
	limit := uint64(maxElections)
	if overload.Pause > 0 {
		limit = maxElectionsWithPauses
		fmt.Fprintf(w, "Each leader was stopped for %v, every 10 s.\n", overload.Pause)
	}

	for _, r := range results {
		row := []string{r.Cluster, fmt.Sprint(r.Elections), fmt.Sprint(r.Flaps), "", "", "", fmt.Sprint(len(r.NotReady))}
		if r.Cores > 0 {
			row[3] = fmt.Sprintf("%.1f %%, or %.2f of that at %d writes/s", 100*r.Cores, r.Cores/r.ReferenceCores, failover.ReferenceWriteRate)
		}
		if r.Writes > 0 {
			row[4] = r.Stall.Round(time.Millisecond).String()
			row[5] = fmt.Sprintf("%d, with %d writes", r.Failed, r.Writes)
		}
		cells = append(cells, row)
		for _, c := range r.Causes {
			causes = append(causes, r.Cluster+": "+c)
		}

		if r.Elections > limit {
			problems = append(problems, fmt.Sprintf("%s: %d elections, limit is %d", r.Cluster, r.Elections, limit))
		}
		if overload.Pause > 0 && r.Failed > 0 {
			problems = append(problems, fmt.Sprintf("%s: %d requests failed, limit is 0", r.Cluster, r.Failed))
		}
		if len(r.NotReady) > 0 {
			problems = append(problems, fmt.Sprintf("%s: the balancer failed /readyz %d times, first with %s",
				r.Cluster, len(r.NotReady), r.NotReady[0]))
		}
		if r.Cores > maxIdleRatio*r.ReferenceCores {
			problems = append(problems, fmt.Sprintf("%s: the leader used %.2f of the CPU time of one at %d writes/s, limit is %.2f",
				r.Cluster, r.Cores/r.ReferenceCores, failover.ReferenceWriteRate, maxIdleRatio))
		}
	}

	fmt.Fprintf(w, "%d endless loops ran for %v, at the same time as both clusters.\n\n%s\n%s", overload.Loops, overload.Duration,
		stats.Table([]string{
			"cluster", "elections", "flaps of /primary", "CPU of the idle leader",
			"longest stall of writes", "failed requests", "failures of /readyz",
		}, cells),
		strings.Join(append(causes, ""), "\n"))
	if len(problems) > 0 {
		return fmt.Errorf("over the limit:\n  %s", strings.Join(problems, "\n  "))
	}
	return nil
}
