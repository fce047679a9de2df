// Command restart measures how clients are affected by upgrading the balancer as described in
// docs/operating/maintenance.md, and compares this with reloading HAProxy. Each upgrade happens
// under load, with a WebSocket, a long poll and a slow upload in flight. The harness stands in for
// systemd, so systemd's own start-up overhead is not included. Run it with "make restart".
//
// It exits with status 1 if a short request through dengine-lb fails or takes too long.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/stats"
)

// maxWait is the highest acceptable latency for a short request through dengine-lb.
const maxWait = 1500 * time.Millisecond

// endlessUploadEvery controls how often an upload runs past the drain timeout: once in this many
// upgrades.
const endlessUploadEvery = 10

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("restart", stderr, func() (func(*harness.Program) error, error) {
		f := flag.NewFlagSet("restart", flag.ContinueOnError)
		upgrades := f.Int("upgrades", 20, "number of upgrades of each balancer")
		if err := cmdline.ParseFlags(f, args, stderr); err != nil {
			return nil, err
		}
		if *upgrades < 1 {
			return nil, fmt.Errorf("--upgrades %d: must be at least 1", *upgrades)
		}

		return func(p *harness.Program) error {
			c := harness.Prepare(p, harness.Options{Bank: true})
			c.LB.KeepPort()
			for _, process := range c.All() {
				process.Start()
			}
			c.WaitReady()

			results := []result{measure(p, dengineBalancer(c), *upgrades)}
			if haproxy, err := startHAProxy(c); err != nil {
				p.Logf("*** NOT MEASURED: HAProxy: %v", err)
			} else {
				results = append(results, measure(p, haproxy, *upgrades))
			}
			return report(stdout, results)
		}, nil
	})
}

// A result summarises what one balancer's clients saw across all upgrades.
type result struct {
	name     string
	requests int             // number of short requests
	failures []string        // errors from short requests
	waits    []time.Duration // latency of the slowest short request in each upgrade

	// The number of upgrades that each kind of long-running request survived.
	uploads, polls, sockets int
}

// measure upgrades a balancer under load.
func measure(t harness.T, b balancer, upgrades int) result {
	r := result{name: b.name}
	keepAlive := loadgen.Start(b.addr, nil, loadgen.Profile{Writers: 16, Readers: 16, Rate: 1000})
	for i := range upgrades {
		openLoop := startOpenLoop(b.addr)
		long := openLongRequests(t, b.addr, (i+1)%endlessUploadEvery == 0)
		b.upgrade()
		long.finish(&r)
		slowest := openLoop.stop(&r)
		r.waits = append(r.waits, max(slowest, keepAlive.Sample().Slowest.Latency))
		t.Logf("%s, upgrade %d: the slowest short request took %v", b.name, i+1, r.waits[i].Round(time.Millisecond))
	}

	total, err := keepAlive.Stop(harness.WaitTimeout)
	if err != nil {
		t.Errorf("%s: verifying the writes: %v", b.name, err)
	}
	if !total.Consistent() {
		t.Errorf("%s: got %d lost writes, %d duplicate writes and %d stale reads, want none",
			b.name, total.Lost, total.Duplicated, total.Stale)
	}

	r.requests += total.Requests
	for reason, n := range total.Reasons {
		r.failures = append(r.failures, slices.Repeat([]string{reason}, n)...)
	}
	return r
}

// report prints the results as a table. It returns an error if dengine-lb, which must come first,
// exceeded a limit.
func report(w io.Writer, results []result) error {
	var rows [][]string
	for _, r := range results {
		slices.Sort(r.waits)
		outOfTotal := func(n int) string { return fmt.Sprintf("%d of %d", n, len(r.waits)) }
		rows = append(rows, []string{
			r.name, fmt.Sprintf("%d of %d", len(r.failures), r.requests),
			r.waits[len(r.waits)/2].Round(time.Millisecond).String(), slices.Max(r.waits).Round(time.Millisecond).String(),
			outOfTotal(r.polls), outOfTotal(r.uploads), outOfTotal(r.sockets),
		})
	}
	fmt.Fprint(w, stats.Table([]string{
		"balancer", "failed short requests", "longest wait, median", "longest wait, worst",
		"waiting reads answered", "uploads completed", "WebSockets still open",
	}, rows))

	ours := results[0]
	if len(ours.failures) > 0 {
		slices.Sort(ours.failures)
		return fmt.Errorf("short requests have failed:\n  %s", strings.Join(slices.Compact(ours.failures), "\n  "))
	}
	if worst := slices.Max(ours.waits); worst > maxWait {
		return fmt.Errorf("a short request took %v, limit is %v", worst, maxWait)
	}
	return nil
}
