// Command patroni measures how long PostgreSQL is unavailable for writes during a Patroni
// switchover, during a restart of the primary, and after the primary's host dies. One of the two
// servers has the tag noloadbalance. It compares "dengine-lb --tcp" with HAProxy, configured as in
// Patroni's documentation. Run it with "make patroni".
//
// It exits with status 1 unless all of the following hold for dengine-lb:
//
//   - No client is refused or gets a read-only transaction.
//   - During the restart, no client is told that the database is starting or shutting down.
//   - Switchovers stall clients for less than half as long as with HAProxy.
//   - A dead host stalls clients for no longer than with HAProxy.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/stats"
)

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, stdout, stderr io.Writer) int {
	return cmdline.Run("patroni", stderr, func() (func(*harness.Program) error, error) {
		f := flag.NewFlagSet("patroni", flag.ContinueOnError)
		switchovers := f.Int("switchovers", 5, "number of switchovers")
		program := f.String("patroni", "patroni", "path of the program patroni")
		if err := cmdline.ParseFlags(f, args, stderr); err != nil {
			return nil, err
		}

		return func(p *harness.Program) error {
			if err := isolate(); err != nil {
				return err
			}
			return compare(p, stdout, *program, *switchovers)
		}, nil
	})
}

// compare performs several switchovers, restarts the primary, kills its host, and prints the impact on
// each balancer's clients.
func compare(t harness.T, stdout io.Writer, program string, switchovers int) error {
	s := startServers(t, program)
	balancers := []*balancer{{name: "dengine-lb", addr: startDengine(t, s)}, {name: "HAProxy", addr: startHAProxy(t, s)}}
	ours, theirs := balancers[0], balancers[1]
	fmt.Fprintf(stdout, "%d clients insert through each balancer.\n\n", clientsPerBalancer)

	var rows [][]string
	measure := func(event string, trigger func()) {
		for _, b := range balancers {
			b.connect(t)
		}
		time.Sleep(time.Second) // let the load stabilise
		trigger()
		for _, b := range balancers {
			rows = append(rows, append([]string{event}, b.disconnect(t)...))
		}
	}

	for i := range switchovers {
		from, to := s[0], s[1]
		measure(fmt.Sprintf("%d: %s to %s", i+1, from.name, to.name), func() { from.switchOver(t, to) })
		to.waitForReplica(t, from)
		s[0], s[1] = to, from
	}
	ourSwitchovers, theirSwitchovers := ours.totalStall, theirs.totalStall

	notReadyBefore := ours.errorCounts[notReady]
	measure(s[0].name+" restarts", func() { s[0].restart(t) })
	s[0].waitForReplica(t, s[1])
	rejectedInRestart := ours.errorCounts[notReady] - notReadyBefore
	oursBeforeCrash, theirsBeforeCrash := ours.totalStall, theirs.totalStall

	measure("host of "+s[0].name+" dies", func() { s[0].powerOff(t) })
	fmt.Fprint(stdout, stats.Table(
		[]string{"event", "through", "longest time without an insert", "refused", "read-only", "starting or shutting down"}, rows))

	ourCrash, theirCrash := ours.totalStall-oursBeforeCrash, theirs.totalStall-theirsBeforeCrash
	sawErrors := ours.errorCounts[refused]+ours.errorCounts[readOnly]+rejectedInRestart > 0
	slowSwitchovers := switchovers > 0 && 2*ourSwitchovers >= theirSwitchovers
	if sawErrors || slowSwitchovers || ourCrash > theirCrash {
		return fmt.Errorf("dengine-lb: %d refused, %d read-only, %d rejected during the restart, %v without inserts in switchovers "+
			"and %v after the host's death; HAProxy: %v and %v",
			ours.errorCounts[refused], ours.errorCounts[readOnly], rejectedInRestart,
			ourSwitchovers, ourCrash, theirSwitchovers, theirCrash)
	}
	return nil
}
