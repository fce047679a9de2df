package report

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/fatih/color"
)

// LoadHeader is the header row for the table written by WriteLoad.
const LoadHeader = "TIME      REQUESTS  ERRORS       P50       P99       MAX     STALL\n"

// maxReasons limits the number of distinct errors shown.
const maxReasons = 3

// WriteLoad writes the client statistics for one second, followed by any changes in the cluster.
func (t Text) WriteLoad(w io.Writer, now time.Time, stats loadgen.Stats, changes []string) error {
	line := fmt.Sprintf("%s  %8d  %6d  %8s  %8s  %8s  %8s", now.Format(clockFormat), stats.Requests, stats.Errors,
		FormatDuration(stats.P50), FormatDuration(stats.P99), FormatDuration(stats.Slowest.Latency), FormatDuration(stats.Stall))
	if stats.Errors > 0 {
		line = t.paint(line, color.FgRed)
	}

	var b bytes.Buffer
	b.WriteString(line + "\n")
	if len(changes) > 0 {
		fmt.Fprintf(&b, "          %s\n", strings.Join(changes, "; "))
		if stats.Slowest.Latency > 0 {
			fmt.Fprintf(&b, "          slowest request: a %s, %s, %s\n",
				stats.Slowest.Kind, FormatDuration(stats.Slowest.Latency), formatResult(stats.Slowest))
		}
	}
	writeReasons(&b, stats)

	_, err := b.WriteTo(w)
	return err
}

func formatResult(r loadgen.Request) string {
	out := "succeeded"
	if r.Failure != "" {
		out = "failed: " + r.Failure
	}
	if r.ID != "" { // lets the user look up the request in the balancer's live page or log
		out += "; id " + r.ID
	}
	return out
}

func writeReasons(b *bytes.Buffer, stats loadgen.Stats) {
	reasons := stats.CommonReasons()
	for _, reason := range reasons[:min(len(reasons), maxReasons)] {
		fmt.Fprintf(b, "          %d × %s\n", stats.Reasons[reason], reason)
	}
}

// WriteLoadTotal writes the summary at the end of a load test.
func (t Text) WriteLoadTotal(w io.Writer, elapsed time.Duration, stats loadgen.Stats) error {
	var b bytes.Buffer
	fmt.Fprintf(&b, "\n%d requests in %s: %s\n", stats.Requests, FormatDuration(elapsed), formatFailures(stats.Errors))
	writeReasons(&b, stats)

	success := "a write"
	if stats.Writes == 0 {
		success = "a success"
	}
	fmt.Fprintf(&b, "slowest request: a %s, %s; longest time without %s: %s\n",
		stats.Slowest.Kind, FormatDuration(stats.Slowest.Latency), success, FormatDuration(stats.Stall))

	switch {
	case stats.Writes == 0:
	case stats.Acked == 0:
		b.WriteString("no write was acknowledged\n")
	default:
		verdict := t.paint("all applied exactly once", color.FgGreen)
		if !stats.Consistent() {
			counts := fmt.Sprintf("%d lost, %d duplicated, %d not seen by later reads", stats.Lost, stats.Duplicated, stats.Stale)
			verdict = t.paint(counts, color.FgRed)
		}
		fmt.Fprintf(&b, "%d writes were acknowledged: %s\n", stats.Acked, verdict)
	}

	_, err := b.WriteTo(w)
	return err
}

func formatFailures(n int) string {
	if n == 0 {
		return "none failed"
	}
	return fmt.Sprintf("%d failed", n)
}

// loadLine is the JSON record for one second of a load test, or for the whole test if Elapsed is
// set.
type loadLine struct {
	Time     time.Time      `json:"time"`
	Elapsed  float64        `json:"lasted_s,omitempty"`
	Requests int            `json:"requests"`
	Errors   int            `json:"errors"`
	Reasons  map[string]int `json:"reasons,omitempty"`
	P50      float64        `json:"p50_ms"`
	P99      float64        `json:"p99_ms"`
	Max      float64        `json:"max_ms"`
	Stall    float64        `json:"stall_ms"` // longest gap between successful writes, or successful GETs when testing a path
	Changes  []string       `json:"changes,omitempty"`
	Writes   *loadWrites    `json:"writes,omitempty"` // only present in the final summary
}

type loadWrites struct {
	Acknowledged int `json:"acknowledged"`
	Lost         int `json:"lost"`
	Duplicated   int `json:"doubled"`
	Stale        int `json:"stale_reads"`
}

// EncodeLoad writes load statistics as a line of JSON. elapsed is zero for the per-second records
// and positive for the final summary.
func EncodeLoad(w io.Writer, now time.Time, elapsed time.Duration, stats loadgen.Stats, changes []string) error {
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	line := loadLine{
		Time:     now,
		Elapsed:  elapsed.Seconds(),
		Requests: stats.Requests,
		Errors:   stats.Errors,
		Reasons:  stats.Reasons,
		P50:      ms(stats.P50),
		P99:      ms(stats.P99),
		Max:      ms(stats.Slowest.Latency),
		Stall:    ms(stats.Stall),
		Changes:  changes,
	}
	if stats.Writes > 0 {
		line.Writes = &loadWrites{stats.Acked, stats.Lost, stats.Duplicated, stats.Stale}
	}

	return json.NewEncoder(w).Encode(line)
}

// Changes describes the differences between two statuses.
func Changes(before, after Status) (out []string) {
	previous := make(map[string]NodeStatus)
	for _, n := range before.Processes() {
		previous[n.Name] = n
	}

	for _, n := range after.Processes() {
		old := previous[n.Name]
		if old.State != n.State || old.PID != n.PID {
			out = append(out, n.Name+" is "+n.Describe())
		}
		if !old.CutOff && n.CutOff {
			out = append(out, n.Name+" is cut off")
		}
		if old.CutOff && !n.CutOff {
			out = append(out, n.Name+" is reconnected")
		}
	}

	if after.Leader != "" && (after.Leader != before.Leader || after.Term != before.Term) {
		out = append(out, fmt.Sprintf("%s is the leader in term %d", after.Leader, after.Term))
	}
	return out
}
