package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// attackStats summarises how an attack affected the well-behaved clients.
type attackStats struct {
	Requests  int     `json:"requests"`
	Failed    int     `json:"failed"`
	P99Before float64 `json:"p99_without_attack_ms"`
	P99During float64 `json:"p99_ms"`
	Exceeded  string  `json:"over,omitempty"` // the limit that dengine-lb exceeded, if any
}

func newAttackStats(a failover.AttackResult) attackStats {
	s := attackStats{
		Requests:  a.During.Requests,
		Failed:    a.During.Errors,
		P99Before: float64(a.Before.P99.Microseconds()) / 1000,
		P99During: float64(a.During.P99.Microseconds()) / 1000,
	}
	if !a.Frontend.ThirdParty() { // the limits only apply to dengine
		s.Exceeded = a.Exceeded()
	}
	return s
}

// planAttacks returns a function that measures the attacks and proxies selected by --fault and
// --front.
func planAttacks(o options, stdout io.Writer) (func(*harness.Program) error, error) {
	attacks, err := cmdline.Choose(o.faults, failover.Attacks(), func(a failover.Attack) string { return a.Name })
	if err != nil {
		return nil, fmt.Errorf("--fault: %w", err)
	}

	proxies := slices.DeleteFunc(failover.Frontends(), func(f failover.Frontend) bool { return !f.IsProxy() })
	frontends, err := cmdline.Choose(cmp.Or(o.frontends, "dengine,haproxy-best"), proxies, func(f failover.Frontend) string { return f.Name })
	if err != nil {
		return nil, fmt.Errorf("--front: %w", err)
	}

	return func(p *harness.Program) error { return measureAttacks(p, o, attacks, frontends, stdout) }, nil
}

// measureAttacks runs the attacks against each proxy in turn and stores the results.
func measureAttacks(p *harness.Program, o options, attacks []failover.Attack, frontends []failover.Frontend, stdout io.Writer) error {
	stored, err := readResults[attackStats](o.outDir, hostileName)
	if err != nil {
		return err
	}

	runOrigin := newOrigin(o)
	var all []failover.AttackResult
	var problems []string
	for _, f := range frontends {
		runOrigin.Version, err = f.Version(o.root)
		if err != nil {
			problems = append(problems, f.Description+": "+err.Error())
			continue
		}

		var rows []failover.AttackResult
		problem := p.Run(f.Name, func(p *harness.Program) {
			rows = failover.MeasureAttacks(p, f, attacks, o.root)
		})
		if problem != "" {
			problems = append(problems, f.Description+": "+problem)
		}

		for _, row := range rows {
			summary := newAttackStats(row)
			if summary.Exceeded != "" {
				problems = append(problems, fmt.Sprintf("%s through %s: %s", row.Attack.Name, f.Description, summary.Exceeded))
			}
			rec := record[attackStats]{Fault: row.Attack.Name, Frontend: f.Name, Origin: runOrigin, Stats: summary}
			if err := stored.store(rec); err != nil {
				return err
			}
		}
		all = append(all, rows...)
	}

	fmt.Fprintf(stdout, "%s\nStored in %s\n", failover.AttackTable(all), stored.file)
	if len(problems) > 0 {
		return fmt.Errorf("not as promised:\n  %s", strings.Join(problems, "\n  "))
	}
	return nil
}
