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
type attackFigures struct {
	Requests  int     `json:"requests"`
	Failed    int     `json:"failed"`
	P99Before float64 `json:"p99_without_attack_ms"`
	P99During float64 `json:"p99_ms"`
	Over      string  `json:"over,omitempty"` // the limit that dengine-lb exceeded, if any
}

func newAttackFigures(a failover.Attacked) attackFigures {
	f := attackFigures{
		Requests:  a.During.Requests,
		Failed:    a.During.Errors,
		P99Before: float64(a.Before.P99.Microseconds()) / 1000,
		P99During: float64(a.During.P99.Microseconds()) / 1000,
	}
	if !a.Front.Rival() { // the limits only apply to dengine
		f.Over = a.Over()
	}
	return f
}

// planAttacks returns a function that measures the attacks and proxies selected by --fault and
// --front.
func planAttacks(o options, stdout io.Writer) (func(*harness.Program) error, error) {
	attacks, err := cmdline.Choose(o.faults, failover.Attacks(), func(a failover.Attack) string { return a.Name })
	if err != nil {
		return nil, fmt.Errorf("--fault: %w", err)
	}

	proxies := slices.DeleteFunc(failover.Fronts(), func(f failover.Front) bool { return !f.IsProxy() })
	fronts, err := cmdline.Choose(cmp.Or(o.fronts, "dengine,haproxy-best"), proxies, func(f failover.Front) string { return f.Name })
	if err != nil {
		return nil, fmt.Errorf("--front: %w", err)
	}

	return func(p *harness.Program) error { return measureAttacks(p, o, attacks, fronts, stdout) }, nil
}

// measureAttacks runs the attacks against each proxy in turn and stores the results.
func measureAttacks(p *harness.Program, o options, attacks []failover.Attack, fronts []failover.Front, stdout io.Writer) error {
	stored, err := readResults[attackFigures](o.out, hostileName)
	if err != nil {
		return err
	}

	from := newOrigin(o)
	var all []failover.Attacked
	var bad []string
	for _, f := range fronts {
		from.Version, err = f.Version(o.root)
		if err != nil {
			bad = append(bad, f.What+": "+err.Error())
			continue
		}

		var rows []failover.Attacked
		problem := p.Run(f.Name, func(p *harness.Program) {
			rows = failover.MeasureAttacks(p, f, attacks, o.root)
		})
		if problem != "" {
			bad = append(bad, f.What+": "+problem)
		}

		for _, row := range rows {
			figures := newAttackFigures(row)
			if figures.Over != "" {
				bad = append(bad, fmt.Sprintf("%s through %s: %s", row.Attack.Name, f.What, figures.Over))
			}
			newest := record[attackFigures]{Fault: row.Attack.Name, Front: f.Name, Origin: from, Figures: figures}
			if err := stored.store(newest); err != nil {
				return err
			}
		}
		all = append(all, rows...)
	}

	fmt.Fprintf(stdout, "%s\nStored in %s\n", failover.AttackTable(all), stored.file)
	if len(bad) > 0 {
		return fmt.Errorf("not as promised:\n  %s", strings.Join(bad, "\n  "))
	}
	return nil
}
