// Command gateway measures how writes through etcd's JSON gateway fare when its leader is killed or
// frozen, behind dengine-lb and behind HAProxy. All balancers serve one cluster at the same time, so
// they see the same elections. Run it with "make gateway".
//
// It exits with status 1 unless, for each fault and each HAProxy configuration, fewer writes fail
// behind dengine-lb and its median pause is at most a second longer.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/etcd"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/stats"
)

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("gateway", stderr, func() (func(*harness.Program) error, error) {
		f := flag.NewFlagSet("gateway", flag.ContinueOnError)
		kills := f.Int("kills", 10, "number of times to inject each fault")
		if err := cmdline.ParseFlags(f, args, stderr); err != nil {
			return nil, err
		}
		if *kills < 1 {
			return nil, fmt.Errorf("--kills %d: must be at least 1", *kills)
		}
		return func(p *harness.Program) error { return compare(p, stdout, *kills) }, nil
	})
}

// A balancer is a proxy in front of the cluster.
type balancer struct{ name, addr string }

// A result summarises what one balancer's clients saw of one kind of fault.
type result struct {
	failed int
	pauses []time.Duration // for each fault, the longest that a client went without a successful write
}

func (r result) medianPause() time.Duration { return stats.Quantile(r.pauses, 0.5) }

// compare injects each fault and prints the results.
func compare(t harness.T, stdout io.Writer, kills int) error {
	c := etcd.Start(t)
	balancers := []balancer{
		{"dengine-lb", c.StartBalancer(".", etcd.Gateway()).HTTP},
		{"HAProxy, to the leader", startHAProxy(t, c, checkLeader, time.Second)},
		{"HAProxy, to any member, 1 s timeout", startHAProxy(t, c, checkHasLeader, time.Second)},
		{"HAProxy, to any member, 3 s timeout", startHAProxy(t, c, checkHasLeader, 3*time.Second)},
	}

	var rows [][]string
	var missed error
	for _, fault := range []string{"killed", "frozen"} {
		results := make([]result, len(balancers))
		for range kills {
			measure(t, c, fault, balancers, results)
		}

		ours := results[0]
		for i, r := range results {
			rows = append(rows, []string{
				fault, balancers[i].name, fmt.Sprintf("%.1f", float64(r.failed)/float64(kills)),
				fmt.Sprintf("%.1f s", r.medianPause().Seconds()), fmt.Sprintf("%.1f s", slices.Max(r.pauses).Seconds()),
			})
			better := ours.failed < r.failed && ours.medianPause() <= r.medianPause()+time.Second
			if i > 0 && !better {
				missed = errors.Join(missed, fmt.Errorf("with the leader %s, dengine-lb misses its target against %q", fault, balancers[i].name))
			}
		}
	}

	fmt.Fprint(stdout, stats.Table([]string{"leader", "through", "failed writes per fault", "pause, median", "pause, worst"}, rows))
	return missed
}

// measure injects a fault under load, adds its effect to each balancer's result, and undoes it.
func measure(t harness.T, c *etcd.Cluster, fault string, balancers []balancer, results []result) {
	leader := c.Leader()
	var loads []*load
	for _, b := range balancers {
		loads = append(loads, startLoad(t, b))
	}

	// Vary the time of the fault relative to the health checks.
	time.Sleep(time.Second + rand.N(500*time.Millisecond))
	for _, l := range loads {
		l.reset()
	}
	if fault == "killed" {
		leader.Kill()
		defer leader.Start()
	} else {
		leader.Signal(syscall.SIGSTOP)
		defer leader.Signal(syscall.SIGCONT)
	}

	// A client can still get through to a member that has yet to notice the fault, and fail later.
	settled := time.Now().Add(3 * time.Second)
	for i, l := range loads {
		l.waitForWritesAfter(t, settled)
		failed, pause := l.stop()
		t.Logf("%s, %s: %d failed, paused for %v", fault, balancers[i].name, failed, pause.Round(time.Millisecond))
		results[i].failed += failed
		results[i].pauses = append(results[i].pauses, pause)
	}
}
