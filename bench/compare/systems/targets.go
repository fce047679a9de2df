package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/dengine/dengine/bench/benchmark"
)

const ours = benchmark.OurProxy

// checkPatroni returns an error unless all of the following hold for dengine-lb, in the events that were measured:
//
//   - No client is refused or gets a read-only transaction.
//   - During a restart, no client is told that the database is starting or shutting down.
//   - Switchovers pause for less than half as long as with the HAProxy of Patroni's documentation.
//   - A dead host pauses for no longer than with that HAProxy.
func checkPatroni(r benchmark.Results) (err error) {
	for _, k := range slices.DeleteFunc(r.Keys(), func(k benchmark.Key) bool { return k.Endpoint != "patroni" || k.System != ours }) {
		forbidden := []benchmark.Metric{refused, readOnly}
		if k.Workload == restart {
			forbidden = append(forbidden, notReady)
		}
		for _, m := range forbidden {
			if n := r.Figure(k, m).Highest; n > 0 {
				err = errors.Join(err, fmt.Errorf("patroni, %s: %.0f writes through %s failed as %q", k.Workload, n, ours, m))
			}
		}

		documented := k
		documented.System = documentedHAProxy
		pause, theirs := r.Figure(k, benchmark.Pause).Mean, r.Figure(documented, benchmark.Pause).Mean
		if (k.Workload == switchover && 2*pause >= theirs) || (k.Workload == deadHost && pause > theirs) {
			err = errors.Join(err, fmt.Errorf("patroni, %s: paused for %.0f ms, against %.0f for %s", k.Workload, pause, theirs, documentedHAProxy))
		}
	}
	return err
}
