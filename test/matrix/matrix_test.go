package matrix

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

var (
	full   = flag.Bool("full", false, "run all faults instead of the short form")
	secure = flag.Bool("secure", false, "require TLS and tokens")
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

func TestNoRequestNoticesAFault(t *testing.T) {
	if harness.Race {
		t.Skip("the race detector slows the programs down too much for this many clients")
	}

	var mu sync.Mutex
	var total tally
	t.Cleanup(func() {
		t.Logf("total: %v", total)
		if total.cells == 0 {
			t.Error("no fault was run to completion")
		}
	})

	for _, f := range faults {
		if !*full && !f.is(short) {
			continue
		}
		if !*full {
			f.attempts = 1
		}

		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			tr := newTrial(t, f, f.options(), *secure)
			tr.start()
			for range f.attempts {
				f.run(tr)
				tr.settle()
				tr.troubled.names.Clear()
			}
			tr.finish()

			mu.Lock()
			defer mu.Unlock()
			tr.judge(&total)
		})
	}
}

// A tally counts cells by their verdict.
type tally struct{ cells, failed, excused, idle int }

func (t tally) String() string {
	return fmt.Sprintf("%d cells, %d failed, %d with a documented exception, %d with no request in flight",
		t.cells, t.failed, t.excused, t.idle)
}

// timeFormat makes it easy to find a failure in the programs' logs.
const timeFormat = "15:04:05.000"

// judge reports the verdict on each of the trial's cells and adds it to total.
func (tr *trial) judge(total *tally) {
	tr.t.Helper()
	for _, r := range rows {
		var failed, excused []string
		for _, got := range tr.failures(r) {
			text := got.at.Format(timeFormat) + " " + got.Error()
			if excuse(r, tr.fault, got.failure) == nil {
				failed = append(failed, text)
			} else {
				excused = append(excused, text)
			}
		}

		total.cells++
		switch {
		case len(failed) > 0:
			total.failed++
			tr.t.Errorf("FAILED %s × %s:\n%s", r.name, tr.fault.name, strings.Join(failed[:min(len(failed), 3)], "\n"))
		case len(excused) > 0:
			total.excused++
			tr.t.Logf("excused %s × %s: %.150s", r.name, tr.fault.name, excused[0])
		case !tr.exposed[r.name]:
			total.idle++
			tr.t.Logf("idle %s × %s: no request was in flight at the fault", r.name, tr.fault.name)
		}
	}
}

// failures returns the failures of the row's clients, which must have stopped.
func (tr *trial) failures(r row) (all []timedFailure) {
	for _, c := range tr.clients {
		if c.row.name == r.name {
			all = append(all, c.failures...)
		}
	}
	return all
}
