package main

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/dengine/dengine/bench/benchmark"
)

const ours = benchmark.OurProxy

// checkPatroni returns an error unless all of the following hold for dengine-lb, in the events that were measured:
//
//   - No client is refused or gets a read-only transaction.
//   - During a restart, clients are rarely told that the database is starting or shutting down; see
//     maxUnluckyRestarts.
//   - Switchovers pause for less than half as long as with the HAProxy of Patroni's documentation.
//   - A dead host pauses for no longer than with that HAProxy.
func checkPatroni(r benchmark.Results) (err error) {
	for _, k := range slices.DeleteFunc(r.Keys(), func(k benchmark.Key) bool { return k.Endpoint != "patroni" || k.System != ours }) {
		for _, m := range []benchmark.Metric{refused, readOnly} {
			if n := r.Figure(k, m).Highest; n > 0 {
				err = errors.Join(err, fmt.Errorf("patroni, %s: %.0f writes through %s failed as %q", k.Workload, n, ours, m))
			}
		}

		if f := r.Figure(k, anyNotReady); k.Workload == restart {
			if n, limit := int(math.Round(f.Mean*float64(f.Count))), maxUnluckyRestarts(f.Count); n > limit {
				err = errors.Join(err, fmt.Errorf("patroni: writes through %s failed as %q in %d of %d restarts, against a limit of %d",
					ours, notReady, n, f.Count, limit))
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

// maxUnluckyRestarts returns in how many of n restarts a client may connect just as PostgreSQL stops, before
// anything shows that it will. That happens in about one of 30, and so chance alone exceeds the result in
// less than one run of 500.
func maxUnluckyRestarts(n int) int {
	const unlucky, falseAlarms = 1.0 / 30, 1.0 / 500

	// Add up the binomial distribution.
	exactly := math.Pow(1-unlucky, float64(n))
	limit, atMost := 0, exactly
	for ; limit < n && 1-atMost > falseAlarms; limit++ {
		exactly *= float64(n-limit) / float64(limit+1) * unlucky / (1 - unlucky)
		atMost += exactly
	}
	return limit
}
