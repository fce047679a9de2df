package main

import (
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/cmdline"
)

// options holds the command-line flags.
type options struct {
	rounds      int
	seconds     int
	seed        uint64
	faults      string
	level       string
	staleness   time.Duration
	nodes       int
	jobs        int
	evidenceDir string
	summaryFile string
	resultsFile string
	resume      bool
}

func parseOptions(args []string, stderr io.Writer) (o options, err error) {
	f := flag.NewFlagSet("chaos", flag.ContinueOnError)
	f.IntVar(&o.rounds, "rounds", 0, "number of rounds, each on a new cluster; 0: one for each entry of --faults")
	f.IntVar(&o.seconds, "seconds", 60, "duration of the faults in each round, in seconds")
	f.Uint64Var(&o.seed, "seed", uint64(rand.Uint32()),
		"seed of the choice of rounds, and of the first round; each following round adds 1")
	f.StringVar(&o.faults, "faults", "",
		"faults, separated by commas; a+b causes two at the same time; "+
			"members: all faults that change members, alone and in pairs; "+
			"empty: each fault alone, then random pairs, repeatedly")
	f.StringVar(&o.level, "level", "",
		"consistency of reads: linearizable or eventual; "+
			"empty: linearizable, and eventual with a staleness of 500ms")
	f.DurationVar(&o.staleness, "staleness", 0,
		"max_staleness of eventual reads; "+
			"0: reads accept any age, but are checked as linearizable, so that rounds fail")
	f.IntVar(&o.nodes, "nodes", 0, "number of nodes of a cluster, 3 or 5; 0: alternate between both")
	f.IntVar(&o.jobs, "jobs", 1, "number of rounds that run at the same time")
	f.StringVar(&o.evidenceDir, "evidence", "",
		"directory for the evidence of failed rounds; empty: the system's directory for temporary files")
	f.StringVar(&o.summaryFile, "summary", "", "write the sums of all rounds to this file, in Markdown")
	f.StringVar(&o.resultsFile, "results", "", "append a line of JSON to this file after each round")
	f.BoolVar(&o.resume, "resume", false,
		"skip rounds that have passed according to the file of --results, and include their results in the report")
	f.Usage = func() { usage(f) }

	if err := cmdline.ParseFlags(f, args, stderr); err != nil {
		return o, err
	}
	return o, o.validate()
}

func (o options) validate() error {
	switch {
	case o.rounds < 0 || o.seconds < 1 || o.jobs < 1:
		return fmt.Errorf("--rounds %d, --seconds %d, --jobs %d: want at least 0, 1 and 1", o.rounds, o.seconds, o.jobs)
	case o.staleness != 0 && o.level == "":
		return fmt.Errorf("--staleness %v applies only to eventual reads: add --level eventual", o.staleness)
	case o.nodes != 0 && o.nodes != 3 && o.nodes != 5:
		return fmt.Errorf("--nodes %d: want 3 or 5", o.nodes)
	case o.resume && o.resultsFile == "":
		return fmt.Errorf("--resume needs the file with finished rounds: add --results")
	}
	return nil
}

func usage(f *flag.FlagSet) {
	fmt.Fprintln(f.Output(), "Causes faults in clusters under load, and checks the histories of their clients. Flags:")
	f.PrintDefaults()
	fmt.Fprintln(f.Output(), "Faults:")
	for _, n := range nemesis.Faults() {
		fmt.Fprintf(f.Output(), "  %-13s %s\n", n.Name, n.Description)
	}
}

// command returns the command line that reruns the same rounds.
func (o options) command() string {
	out := fmt.Sprintf("make chaos ROUNDS=%d SECONDS=%d SEED=%d", o.rounds, o.seconds, o.seed)
	for _, f := range []struct{ name, value string }{
		{"FAULTS", o.faults}, {"LEVEL", o.level},
		{"NODES", formatUnlessDefault(o.nodes, 0)}, {"JOBS", formatUnlessDefault(o.jobs, 1)},
	} {
		if f.value != "" {
			out += fmt.Sprintf(" %s=%s", f.name, f.value)
		}
	}
	if o.staleness > 0 {
		out += fmt.Sprintf(" STALENESS=%v", o.staleness)
	}
	return out
}

// formatUnlessDefault returns n as a string, or "" if it equals def.
func formatUnlessDefault(n, def int) string {
	if n == def {
		return ""
	}
	return fmt.Sprint(n)
}
