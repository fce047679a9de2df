package report

import (
	"fmt"
	"io"
	"strings"

	"github.com/dengine/dengine/internal/loadgen"
)

// A DemoColumn holds the demo's results for one balancer.
type DemoColumn struct {
	Title string
	loadgen.Stats
}

// WriteFaultResult summarises how a single fault affected the clients.
func WriteFaultResult(w io.Writer, stats loadgen.Stats) error {
	_, err := fmt.Fprintf(w, "         of %d requests, %s; the slowest took %s\n",
		stats.Requests, formatFailures(stats.Errors), FormatDuration(stats.Slowest.Latency))
	return err
}

// WriteDemo writes a table with a column for each balancer.
func WriteDemo(w io.Writer, columns []DemoColumn) error {
	rows := []string{"", "requests", "failed", "slowest", "longest time without a write", "acknowledged writes lost", "applied twice"}
	for i, name := range rows {
		rows[i] = fmt.Sprintf("%-28s", name)
	}

	for _, c := range columns {
		width := max(12, len(c.Title)+2)
		cells := []any{c.Title, c.Requests, c.Errors, FormatDuration(c.Slowest.Latency), FormatDuration(c.Stall), c.Lost, c.Duplicated}
		for i, cell := range cells {
			rows[i] += fmt.Sprintf("%*v", width, cell)
		}
	}

	_, err := io.WriteString(w, strings.Join(rows, "\n")+"\n")
	return err
}
