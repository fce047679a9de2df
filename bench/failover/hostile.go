package main

import (
	"fmt"
	"io"
	"slices"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// maxSlowdown is the factor by which an attack may increase the other clients' p99 latency.
const maxSlowdown = 3

// planAttacks returns a function that measures the attacks and proxies selected by --fault and
// --front.
func planAttacks(o options, stdout io.Writer) (func(*harness.Program) error, error) {
	attacks, err := choose(o.faults, "", failover.Attacks(), func(a failover.Attack) string { return a.Name })
	if err != nil {
		return nil, fmt.Errorf("--fault: %w", err)
	}

	proxies := slices.DeleteFunc(failover.Frontends(), func(f failover.Frontend) bool { return !f.IsProxy() })
	frontends, err := choose(o.frontends, "dengine,haproxy-best", proxies, frontendName)
	if err != nil {
		return nil, fmt.Errorf("--front: %w", err)
	}

	return func(p *harness.Program) error { return measureAttacks(p, o, attacks, frontends, stdout) }, nil
}

// measureAttacks runs the rounds, stores them, and checks dengine's results.
func measureAttacks(p *harness.Program, o options, attacks []failover.Attack, frontends []failover.Frontend, stdout io.Writer) error {
	run := benchmark.NewRun(p, o.outDir, "hostile")
	frontends = slices.DeleteFunc(frontends, func(f failover.Frontend) bool { return !noteVersion(p, run, f) })

	var problems []string
	for range o.runs {
		for _, a := range attacks {
			run.Add(benchmark.Interleave(frontends, func(f failover.Frontend, round *benchmark.Round) {
				name := a.Name + " through " + f.Name
				if problem := p.Run(name, func(p *harness.Program) { measureAttack(p, a, f, round) }); problem != "" {
					problems = append(problems, name+": "+problem)
				}
			}))
		}
	}

	results := run.Results()
	fmt.Fprint(stdout, results.AttackTable())
	for _, f := range frontends {
		for _, a := range attacks {
			k := benchmark.Key{System: f.Name, Workload: a.Name}
			if !f.ThirdParty() && results.Figure(k, benchmark.P99).Median > maxSlowdown*results.Figure(k, benchmark.CalmP99).Median {
				problems = append(problems, fmt.Sprintf("%v: p99 is more than %d times as long as without the attack", k, maxSlowdown))
			}
		}
	}
	return problemsError(problems)
}

// measureAttack records one turn. It fails t if a request through dengine fails.
func measureAttack(t harness.T, a failover.Attack, f failover.Frontend, round *benchmark.Round) {
	before, during := failover.MeasureAttack(t, f, a, root)
	t.Logf("p99 %v, and %v during the attack", before.P99, during.P99)
	round.Record(benchmark.Key{System: f.Name, Workload: a.Name}, benchmark.Values{
		benchmark.Requests: float64(during.Requests), benchmark.Failed: float64(during.Errors),
		benchmark.CalmP99: 1000 * before.P99.Seconds(), benchmark.P99: 1000 * during.P99.Seconds(),
	})
	if during.Errors > 0 && !f.ThirdParty() {
		t.Errorf("%d of %d requests failed: %v", during.Errors, during.Requests, during.Reasons)
	}
}
