package failover

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/stats"
)

// maxExamples is the maximum length of Row.Examples.
const maxExamples = 10

// A Row holds the results for one fault on one frontend. Times are in milliseconds.
type Row struct {
	Fault    string // description of the fault
	Frontend string
	Attempts int

	Writes      int
	Failed      int // failed writes
	Reads       int
	FailedReads int
	StaleReads  int // reads that missed a previously acknowledged write
	Lost        int // acknowledged writes missing from a node
	Duplicated  int // writes applied twice, or applied despite being rejected
	Reasons     map[string]int
	Examples    []string // keys with lost or duplicated writes

	Stalls          []float64 // one for each attempt
	StallP50        float64
	StallMax        float64
	SyncDuringStall float64 // slowest disk probe during the longest stall
	Slowest         float64 // slowest request
	RecoveryP50     float64 // time from healing the fault to full recovery

	Stolen float64 // CPU time that the hypervisor gave to other VMs

	Exceeded []string // limits that were exceeded
	Problem  string   // why the measurement failed, if it did
}

// Unmeasured returns a placeholder row for a measurement that could not be completed.
func Unmeasured(s Setup, problem string) Row {
	return Row{Fault: s.Fault.Description, Frontend: s.Frontend.Description, Problem: problem}
}

func newRow(s Setup, attempts []attempt, total loadgen.Stats, violations []loadgen.Violation) Row {
	failed := total.Writes - total.Acked
	r := Row{
		Fault: s.Fault.Description, Frontend: s.Frontend.Description, Attempts: len(attempts),
		Writes: total.Writes, Failed: failed, Reads: total.Requests - total.Writes, FailedReads: total.Errors - failed,
		StaleReads: total.Stale, Reasons: total.Reasons, Slowest: ms(total.Slowest.Latency),
	}

	for i, v := range violations {
		r.Lost, r.Duplicated = r.Lost+v.Lost, r.Duplicated+v.Duplicated
		if i < maxExamples {
			r.Examples = append(r.Examples, fmt.Sprintf("%+v", v))
		}
	}

	var stalls, recoveries []time.Duration
	for _, a := range attempts {
		stalls, recoveries = append(stalls, a.stall), append(recoveries, a.recovery)
		r.Stalls = append(r.Stalls, ms(a.stall))
		if a.stall == slices.Max(stalls) {
			r.SyncDuringStall = ms(a.sync)
		}
	}

	r.StallP50 = ms(stats.Quantile(stalls, 0.5))
	r.StallMax = ms(stats.Quantile(stalls, 1))
	r.RecoveryP50 = ms(stats.Quantile(recoveries, 0.5))
	return r
}

func ms(d time.Duration) float64 {
	return float64(d.Round(100*time.Microsecond)) / float64(time.Millisecond)
}

// CheckLimits records any exceeded limits in r.Exceeded. If control is nil, limit.AboveControl is
// ignored.
func (r *Row) CheckLimits(limit Limit, control *Row) {
	check := func(what string, got float64, limit time.Duration) {
		if limit > 0 && got > ms(limit) {
			r.Exceeded = append(r.Exceeded, fmt.Sprintf("stall %s is %v ms, the limit is %v ms", what, got, ms(limit)))
		}
	}

	check("p50", r.StallP50, limit.P50)
	check("max", r.StallMax, limit.Max)
	if limit.AboveControl > 0 && control != nil {
		check("max", r.StallMax, limit.AboveControl+time.Duration(control.StallMax*float64(time.Millisecond)))
	}
}

// HasErrors reports whether the measurement or any request failed, or any response was incorrect.
func (r Row) HasErrors() bool {
	return r.Problem != "" || r.Failed+r.FailedReads+r.StaleReads+r.Lost+r.Duplicated > 0
}

// WriteTable writes rows as a Markdown table, followed by notes.
func WriteTable(w io.Writer, rows []Row) error {
	header := []string{
		"fault", "through", "attempts", "writes", "failed", "failed reads", "lost", "doubled",
		"stall p50", "max", "fdatasync in max", "slowest request", "back after", "CPU stolen",
	}
	var cells [][]string
	for _, r := range rows {
		cells = append(cells, r.cells())
	}

	out := stats.Table(header, cells)
	for _, r := range rows {
		for _, note := range r.notes() {
			out += fmt.Sprintf("\n- %s, %s: %s", r.Fault, r.Frontend, note)
		}
	}
	_, err := io.WriteString(w, out+"\n")
	return err
}

func (r Row) cells() []string {
	if r.Problem != "" {
		return append([]string{r.Fault, r.Frontend, "not measured"}, make([]string, 11)...)
	}

	out := []string{r.Fault, r.Frontend}
	for _, n := range []int{r.Attempts, r.Writes, r.Failed, r.FailedReads, r.Lost, r.Duplicated} {
		out = append(out, fmt.Sprint(n))
	}
	return append(out, FormatMillis(r.StallP50), FormatMillis(r.StallMax), FormatMillis(r.SyncDuringStall),
		FormatMillis(r.Slowest), FormatMillis(r.RecoveryP50), fmt.Sprintf("%.0f %%", r.Stolen))
}

// FormatMillis formats a duration in milliseconds for display.
func FormatMillis(ms float64) string {
	if ms >= 1000 {
		return fmt.Sprintf("%.2f s", ms/1000)
	}
	return fmt.Sprintf("%.0f ms", ms)
}

func (r Row) notes() []string {
	var out []string
	if r.Problem != "" {
		return append(out, r.Problem)
	}

	for _, reason := range slices.Sorted(maps.Keys(r.Reasons)) {
		out = append(out, fmt.Sprintf("%d × %s", r.Reasons[reason], reason))
	}
	if r.StaleReads > 0 {
		out = append(out, fmt.Sprintf("%d reads did not return a write that was acknowledged before", r.StaleReads))
	}
	return append(out, r.Examples...)
}
