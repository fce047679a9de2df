package benchmark

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// AlignedTable returns a Markdown table, padded so that it is also readable as plain text. It
// returns "" if there are no rows. Every row must be the same length as header.
func AlignedTable(header []string, rows [][]string) string {
	if len(rows) == 0 {
		return ""
	}

	widths := make([]int, len(header))
	rule := make([]string, len(header))
	for i, name := range header {
		widths[i] = max(utf8.RuneCountInString(name), 1)
		for _, row := range rows {
			widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
		}
		rule[i] = strings.Repeat("-", widths[i])
	}

	var b strings.Builder
	for _, cells := range slices.Concat([][]string{header, rule}, rows) {
		line := ""
		for i, cell := range cells {
			line += fmt.Sprintf("|%-*s", widths[i], cell)
		}
		b.WriteString(strings.TrimRight(line, " ") + "|\n")
	}
	return b.String()
}

// A Cell is a table entry, identified by its row and column headings.
type Cell struct {
	Row, Column, Text string
}

// PivotTable arranges cells into an AlignedTable, with rows and columns in order of first
// appearance. corner is the text for the top left cell.
func PivotTable(corner string, cells []Cell) string {
	var columns []string
	for _, c := range cells {
		if !slices.Contains(columns, c.Column) {
			columns = append(columns, c.Column)
		}
	}

	var rows [][]string
	for _, c := range cells {
		i := slices.IndexFunc(rows, func(row []string) bool { return row[0] == c.Row })
		if i < 0 {
			i = len(rows)
			rows = append(rows, make([]string, 1+len(columns)))
			rows[i][0] = c.Row
		}
		rows[i][1+slices.Index(columns, c.Column)] = c.Text
	}

	return AlignedTable(slices.Concat([]string{corner}, columns), rows)
}

// Tables returns two tables: one for the ratios, and one for throughput and p99 latency.
func (r Result) Tables() string {
	var cells []Cell
	for _, row := range r.Rows {
		name := Key{System: row.System, Workload: row.Workload, Endpoint: row.Endpoint}.String()
		cells = append(cells, Cell{name, ClientsHeading(row.Connections), row.Speed()})
	}
	slices.SortStableFunc(cells, func(a, b Cell) int { return strings.Compare(a.Row, b.Row) })
	return VerdictTable("ratio", r.Ratios) + "\n" + PivotTable(SpeedHeading, cells)
}

// VerdictTable returns a table of medians, with one column per connection count.
func VerdictTable(corner string, verdicts []Verdict) string {
	var cells []Cell
	for _, v := range verdicts {
		cells = append(cells, Cell{v.Name, ClientsHeading(v.Connections), v.text()})
	}
	return PivotTable(corner, cells)
}

// ClientsHeading returns the column heading for n concurrent clients. Pass 0 for results that do
// not depend on the number of clients.
func ClientsHeading(n int) string {
	switch n {
	case 0:
		return "median"
	case 1:
		return "1 client"
	}
	return fmt.Sprintf("%d clients", n)
}

// text formats the median for a table cell.
func (v Verdict) text() string {
	text := FormatNumber(v.Median)
	if v.Ratio || v.Metric == Fairness {
		text = fmt.Sprintf("%.2f", v.Median)
	} else if _, unit, ok := strings.Cut(string(v.Metric), " "); ok {
		text += " " + unit
	}
	return text
}

// MissedTargets returns one line for each target that was not met.
func (r Result) MissedTargets() (lines []string) {
	for _, v := range r.Ratios {
		if v.Met {
			continue
		}

		want := fmt.Sprint("at most ", v.AtMost)
		if v.Median < v.AtLeast {
			want = fmt.Sprint("at least ", v.AtLeast)
		}
		lines = append(lines, fmt.Sprintf("%s, %s: %s, want %s", v.Name, ClientsHeading(v.Connections), v.text(), want))
	}
	return lines
}

// SpeedHeading is the table heading for values formatted by Sample.Speed.
const SpeedHeading = "requests/s (p99 in ms)"

// Speed formats the throughput and p99 latency for a table cell.
func (s Sample) Speed() string {
	return fmt.Sprintf("%.0f (%s)", s.PerSecond, FormatNumber(s.P99))
}

// FormatNumber formats v with one decimal place if it is below 10, and as an integer otherwise.
func FormatNumber(v float64) string {
	if v >= 10 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.1f", v)
}
