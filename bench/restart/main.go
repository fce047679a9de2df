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
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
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
		out := f.String("out", "bench/results", "directory for the results; empty: store nothing")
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

			run := benchmark.NewRun(p, *out, "restart")
			balancers := []balancer{dengineBalancer(c)}
			if haproxy, err := startHAProxy(c); err != nil {
				p.Logf("*** NOT MEASURED: HAProxy: %v", err)
			} else {
				balancers = append(balancers, haproxy)
				run.Versions["haproxy"], _ = harness.Version("haproxy", "-v") // it has just started
			}

			for i := range *upgrades {
				run.Add(benchmark.Interleave(balancers, func(b balancer, round *benchmark.Round) {
					round.Record(benchmark.Key{System: b.name, Workload: "upgrade"}, measure(p, b, (i+1)%endlessUploadEvery == 0))
				}))
			}
			fmt.Fprint(stdout, run.Results().EventTable())
			return nil
		}, nil
	})
}

// A result summarises what one balancer's clients saw during an upgrade.
type result struct {
	requests int      // number of short requests
	failures []string // errors from short requests

	// Each of these is 1 if that kind of long-running request survived.
	uploads, polls, sockets float64
}

// measure upgrades a balancer under load. It fails t if dengine-lb exceeds a limit.
func measure(t harness.T, b balancer, endlessUpload bool) benchmark.Values {
	var r result
	keepAlive := loadgen.Start(b.addr, nil, loadgen.Profile{Writers: 16, Readers: 16, Rate: 1000})
	openLoop := startOpenLoop(b.addr)
	long := openLongRequests(t, b.addr, endlessUpload)
	b.upgrade()
	long.finish(&r)
	slowest := openLoop.stop(&r)

	total, err := keepAlive.Stop(harness.WaitTimeout)
	if err != nil {
		t.Errorf("%s: verifying the writes: %v", b.name, err)
	}
	if !total.Consistent() {
		t.Errorf("%s: got %d lost writes, %d duplicate writes and %d stale reads, want none",
			b.name, total.Lost, total.Duplicated, total.Stale)
	}

	slowest = max(slowest, total.Slowest.Latency)
	failed := len(r.failures) + total.Errors
	t.Logf("%s: the slowest short request took %v", b.name, slowest.Round(time.Millisecond))
	if b.name == dengineLB && failed > 0 {
		t.Errorf("short requests have failed: %v %q", total.Reasons, slices.Compact(r.failures))
	}
	if b.name == dengineLB && slowest > maxWait {
		t.Errorf("a short request took %v, limit is %v", slowest, maxWait)
	}

	return benchmark.Values{
		benchmark.Pause: 1000 * slowest.Seconds(), benchmark.Failed: float64(failed), benchmark.Requests: float64(r.requests + total.Requests),
		benchmark.Upload: r.uploads, benchmark.LongPoll: r.polls, benchmark.WebSocket: r.sockets,
	}
}
