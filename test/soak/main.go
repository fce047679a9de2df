// Command soak checks that a client can keep writing at full speed for longer than the cluster
// retains idempotency keys. The writers increment a counter while the leader is killed
// periodically, and each node is limited to 1 GiB of memory. "make soak" runs it from the
// repository root. It does not use the default ports.
//
// It exits with status 1 if a write fails, the counter does not match the number of writes, or
// memory usage grows.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

const (
	counterKey = "counter"
	// nodeMemory is the limit that a node would set for itself in a 1 GiB container (90%).
	nodeMemory = "GOMEMLIMIT=921MiB"
	// maxGrowth limits peak memory usage in the second half of a run, relative to the first half.
	maxGrowth = 1.25
	// minRounds is the minimum number of rounds needed to check for growth, since caches are still
	// filling up in the first few.
	minRounds = 6
)

// options holds the command-line flags.
type options struct {
	python        bool
	direct        bool
	rounds        int
	roundDuration time.Duration
}

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("soak", stderr, func() (func(*harness.Program) error, error) {
		var o options
		f := flag.NewFlagSet("soak", flag.ContinueOnError)
		f.BoolVar(&o.python, "python", false, "write with 8 Python processes instead of 64 goroutines")
		f.BoolVar(&o.direct, "direct", false, "write to the nodes instead of the balancer")
		f.IntVar(&o.rounds, "rounds", 15, "number of rounds; the leader is killed in the middle of each")
		f.DurationVar(&o.roundDuration, "round", time.Minute, "length of a round")
		if err := cmdline.ParseFlags(f, args, stderr); err != nil {
			return nil, err
		}
		if o.rounds < 1 || o.roundDuration < 2*time.Second {
			return nil, fmt.Errorf("--rounds %d, --round %v: want at least 1 and 2s", o.rounds, o.roundDuration)
		}

		return func(p *harness.Program) error { return soak(p, o, stdout) }, nil
	})
}

// soak runs the test and returns an error describing every problem that it found.
func soak(t harness.T, o options, stdout io.Writer) error {
	c := harness.Start(t, harness.Options{NoLB: o.direct, NodeEnv: []string{nodeMemory}})
	urls := []string{c.Frontend}
	if o.direct {
		urls = []string{c.Nodes[0].HTTP, c.Nodes[1].HTTP, c.Nodes[2].HTTP}
	}
	db, err := client.New(client.Config{URLs: urls})
	if err != nil {
		return err
	}

	startWriters := startGoroutines
	if o.python {
		startWriters = startPython
	}
	w, err := startWriters(db, strings.Join(urls, ","))
	if err != nil {
		return err
	}

	var nodePeaks, clientPeaks []int
	// The first writes to a new cluster may be sent before a series is available, so use the first
	// round's idempotency key count as a baseline.
	var records, firstRecords float64
	var prevCount int64
	start := time.Now()
	for i := 1; i <= o.rounds && !w.finished(); i++ {
		nodePeak, clientPeak := runRound(c, w, o.roundDuration)
		nodePeaks = append(nodePeaks, nodePeak)
		clientPeaks = append(clientPeaks, clientPeak)

		var count int64
		count, err = readCounter(db)
		if err != nil {
			break
		}
		records, err = c.Metric(c.Leader(), "dengine_node_idempotency_keys")
		if err != nil {
			break
		}

		fmt.Fprintf(stdout, "round %d: %d writes, %.0f idempotency keys, largest node %d MiB, writers %d MiB\n",
			i, count-prevCount, records, nodePeak>>20, clientPeak>>20)
		prevCount = count
		firstRecords = cmp.Or(firstRecords, records)
	}

	acknowledged, writeErr := w.stop()
	elapsed := time.Since(start)
	count, readErr := readCounter(db)
	fmt.Fprintf(stdout, "%d writes acknowledged in %v (%.0f a second), and the counter is %d\n",
		acknowledged, elapsed.Round(time.Second), float64(acknowledged)/elapsed.Seconds(), count)

	errs := []error{err, writeErr, readErr, checkGrowth("the largest node", nodePeaks), checkGrowth("the writers", clientPeaks)}
	if count != acknowledged {
		errs = append(errs, fmt.Errorf("the counter is %d, want %d", count, acknowledged))
	}
	if records > firstRecords+float64(w.count) {
		errs = append(errs, fmt.Errorf("the cluster has %.0f idempotency keys for %d writers", records, w.count))
	}
	c.WaitConverged()
	return errors.Join(errs...)
}

// runRound runs one round, killing and restarting the leader halfway through. It returns the peak
// resident memory, in bytes, of the largest node and of all the writers combined.
func runRound(c *harness.Cluster, w *writers, duration time.Duration) (nodePeak, clientPeak int) {
	start := time.Now()
	watchUntil := func(deadline time.Time) {
		for ; time.Now().Before(deadline) && !w.finished(); time.Sleep(250 * time.Millisecond) {
			for _, p := range c.Nodes {
				bytes, err := procstat.Resident(p.PID())
				if err != nil {
					c.T.Fatalf("%s exited unexpectedly: %v", p.Name, err)
				}
				nodePeak = max(nodePeak, bytes)
			}
			bytes, _ := procstat.Resident(w.pids()...) // writers that have exited report their own errors
			clientPeak = max(clientPeak, bytes)
		}
	}

	watchUntil(start.Add(duration / 2))
	leader := c.Leader()
	leader.Kill()
	c.Leader()
	leader.Start()
	watchUntil(start.Add(duration))
	return nodePeak, clientPeak
}

func readCounter(db *client.Client) (int64, error) {
	item, err := db.Get(context.Background(), counterKey)
	if err != nil {
		return 0, fmt.Errorf("read the counter: %w", err)
	}
	return strconv.ParseInt(item.Value, 10, 64)
}

// checkGrowth returns an error if memory usage grew during the run. peaks has one entry per round.
func checkGrowth(what string, peaks []int) error {
	if len(peaks) < minRounds {
		return nil
	}
	early := slices.Max(peaks[:len(peaks)/2])
	late := slices.Max(peaks[len(peaks)/2:])
	if float64(late) > maxGrowth*float64(early) {
		return fmt.Errorf("the memory of %s has grown from %d MiB to %d MiB", what, early>>20, late>>20)
	}
	return nil
}
