// Command compare benchmarks dengine's reads and writes against etcd, and its balancer against
// other proxies. "make bench" runs it from the repository root.
//
// It is a separate module so that dengine does not depend on etcd. For the same reason, it provides
// the etcd server and client for "make failover" as subcommands.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
)

func main() {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case memberCommand:
			os.Exit(runMember(os.Args[2:], os.Stderr))
		case clientCommand:
			os.Exit(runClient(os.Args[2:], os.Stderr))
		case plainCommand:
			os.Exit(runPlain(os.Args[2:], os.Stderr))
		case streamCommand:
			os.Exit(runStreamServer(os.Args[2:], os.Stderr))
		}
	}
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

// options holds the command-line flags.
type options struct {
	seconds       int
	runs          int
	only          string
	enforceLimits bool
	outDir        string
	keys          string
}

// maxSeconds caps the duration of a measurement, because the harness kills programs that exceed its
// timeout.
const maxSeconds = int(harness.WaitTimeout / time.Second / 2)

func parseFlags(args []string, stderr io.Writer) (o options, err error) {
	f := flag.NewFlagSet("compare", flag.ContinueOnError)
	f.IntVar(&o.seconds, "seconds", 0, "length of each measurement, instead of its default; the results are then not stored")
	f.IntVar(&o.runs, "runs", 3, "number of rounds; each round measures everything once")
	f.StringVar(&o.only, "only", "", "what to measure, separated by commas; empty: everything")
	f.BoolVar(&o.enforceLimits, "limits", false, "exit with an error if a target is missed")
	f.StringVar(&o.outDir, "out", filepath.Join("bench", "results"), "directory for the results; empty: store nothing")
	f.StringVar(&o.keys, "keys", defaultKeyCounts, "numbers of keys for the part scale, separated by commas")
	if err := cmdline.ParseFlags(f, args, stderr); err != nil {
		return o, err
	}

	if o.seconds != 0 {
		o.outDir = ""
	}
	if o.seconds < 0 || o.seconds > maxSeconds || o.runs < 1 {
		return o, fmt.Errorf("--seconds %d, --runs %d: must be from 0 to %d, and at least 1", o.seconds, o.runs, maxSeconds)
	}
	return o, nil
}

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("compare", stderr, func() (func(*harness.Program) error, error) {
		o, err := parseFlags(args, stderr)
		if err != nil {
			return nil, err
		}
		sizes, err := parseSizes(o.keys)
		if err != nil {
			return nil, err
		}

		chosen, err := selectSuites(o.only, suites(sizes))
		return func(p *harness.Program) error {
			// Collect garbage less often to leave more CPU for the servers. This mostly benefits
			// etcd's client.
			debug.SetGCPercent(400)
			return measureAll(p, o, chosen, stdout)
		}, err
	})
}

// measureAll runs each suite in turn, continuing even if one fails.
func measureAll(p *harness.Program, o options, chosen []suite, stdout io.Writer) error {
	var problems []string
	for _, s := range chosen {
		results, failures := s.measure(p, o)
		problems = slices.Concat(problems, failures, s.report(o, results, stdout))
	}

	if len(problems) > 0 {
		return fmt.Errorf("not measured, or over a limit:\n  %s", strings.Join(problems, "\n  "))
	}
	return nil
}
