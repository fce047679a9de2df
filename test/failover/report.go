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
	Name     string `json:"name"`  // name of the fault
	Fault    string `json:"fault"` // description of the fault
	Frontend string `json:"front"`
	Attempts int    `json:"attempts"`

	Writes      int            `json:"writes"`
	Failed      int            `json:"failed"` // failed writes
	Reads       int            `json:"reads"`
	FailedReads int            `json:"failed_reads"`
	StaleReads  int            `json:"stale_reads"` // reads that missed a previously acknowledged write
	Lost        int            `json:"lost"`        // acknowledged writes missing from a node
	Duplicated  int            `json:"doubled"`     // writes applied twice, or applied despite being rejected
	Reasons     map[string]int `json:"reasons,omitempty"`
	Examples    []string       `json:"examples,omitempty"` // keys with lost or duplicated writes

	StallP50        float64 `json:"stall_p50_ms"`
	StallP99        float64 `json:"stall_p99_ms"`
	StallMax        float64 `json:"stall_max_ms"`
	SyncDuringStall float64 `json:"sync_in_max_ms"` // slowest disk probe during the longest stall
	Slowest         float64 `json:"slowest_ms"`     // slowest request
	RecoveryP50     float64 `json:"back_p50_ms"`    // time from healing the fault to full recovery
	RecoveryMax     float64 `json:"back_max_ms"`

	Stolen float64 `json:"stolen_percent"` // CPU time that the hypervisor gave to other VMs

	Exceeded []string `json:"over,omitempty"`    // limits that were exceeded
	Problem  string   `json:"problem,omitempty"` // why the measurement failed, if it did
}

// Unmeasured returns a placeholder row for a measurement that could not be completed.
func Unmeasured(s Setup, problem string) Row {
	return Row{Name: s.Fault.Name, Fault: s.Fault.Description, Frontend: s.Frontend.Description, Problem: problem}
}

func newRow(s Setup, attempts []attempt, total loadgen.Stats, violations []loadgen.Violation) Row {
	failed := total.Writes - total.Acked
	r := Row{
		Name: s.Fault.Name, Fault: s.Fault.Description, Frontend: s.Frontend.Description, Attempts: len(attempts),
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
		if a.stall == slices.Max(stalls) {
			r.SyncDuringStall = ms(a.sync)
		}
	}

	r.StallP50 = ms(stats.Quantile(stalls, 0.5))
	r.StallP99 = ms(stats.Quantile(stalls, 0.99))
	r.StallMax = ms(stats.Quantile(stalls, 1))
	r.RecoveryP50 = ms(stats.Quantile(recoveries, 0.5))
	r.RecoveryMax = ms(stats.Quantile(recoveries, 1))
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
		"stall p50", "p99", "max", "fdatasync in max", "slowest request", "back after", "CPU stolen",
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
		return append([]string{r.Fault, r.Frontend, "not measured"}, make([]string, 12)...)
	}

	mark := ""
	if len(r.Exceeded) > 0 {
		mark = " (over)"
	}
	out := []string{r.Fault, r.Frontend}
	for _, n := range []int{r.Attempts, r.Writes, r.Failed, r.FailedReads, r.Lost, r.Duplicated} {
		out = append(out, fmt.Sprint(n))
	}
	return append(out, FormatMillis(r.StallP50), FormatMillis(r.StallP99), FormatMillis(r.StallMax)+mark, FormatMillis(r.SyncDuringStall),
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

	out = append(out, r.Exceeded...)
	for _, reason := range slices.Sorted(maps.Keys(r.Reasons)) {
		out = append(out, fmt.Sprintf("%d × %s", r.Reasons[reason], reason))
	}
	if r.StaleReads > 0 {
		out = append(out, fmt.Sprintf("%d reads did not return a write that was acknowledged before", r.StaleReads))
	}
	return append(out, r.Examples...)
}
