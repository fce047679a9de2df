package benchmark

import (
	"fmt"
	"math"
	"os"
	"strings"
)

// Tables returns a Markdown table of the ratios, and one of all rows.
func (r Result) Tables() string {
	var rows [][]string
	for _, row := range r.Rows {
		rows = append(rows, row.cells())
	}
	return RatioTable(r.Ratios) + "\n" +
		Table([]string{"system", "what", "at", "connections", "requests/s", "p50", "p99", "max", "cores: load", "servers", "others", "server CPU per request", "CPU stolen", "rounds"}, rows)
}

// RatioTable returns a Markdown table of the verdicts.
func RatioTable(verdicts []Verdict) string {
	var ratios [][]string
	for _, v := range verdicts {
		ratios = append(ratios, v.cells())
	}
	return Table([]string{"what", "connections", "median", "by CPU time", "lowest and highest round", "rounds", "target", ""}, ratios)
}

// Table returns a Markdown table. Rows may have fewer cells than the head.
func Table(head []string, rows [][]string) string {
	var b strings.Builder
	line := func(cells []string) { fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | ")) }
	line(head)
	b.WriteString(strings.Repeat("|---", len(head)) + "|\n")
	for _, r := range rows {
		line(r)
	}
	return b.String()
}

func (v Verdict) cells() []string {
	unit := ""
	if _, u, ok := strings.Cut(string(v.Figure), " "); ok && !v.Ratio {
		unit = " " + u
	}
	wanted, mark, perCPU := "", "", ""
	if v.PerCPU > 0 {
		perCPU = short(v.PerCPU)
	}
	if v.AtLeast > 0 {
		wanted = fmt.Sprintf("≥ %v%s", v.AtLeast, unit)
	}
	if v.AtMost > 0 {
		wanted = fmt.Sprintf("≤ %v%s", v.AtMost, unit)
	}
	if !v.Met {
		mark = "**missed**"
	}
	return []string{
		v.What, count(v.Connections), short(v.Median) + unit, perCPU,
		fmt.Sprintf("%s to %s", short(v.Lowest), short(v.Highest)), fmt.Sprint(v.Rounds), wanted, mark,
	}
}

func (r Row) cells() []string {
	perRequest := ""
	if r.PerSecond > 0 {
		perRequest = fmt.Sprintf("%.0f µs", 1e6*r.ServerCores/r.PerSecond)
	}
	return []string{
		r.System, r.What, r.At, count(r.Connections), count(int(math.Round(r.PerSecond))), Millis(r.P50), Millis(r.P99), Millis(r.Max),
		fmt.Sprintf("%.2f", r.LoadCores), fmt.Sprintf("%.2f", r.ServerCores), fmt.Sprintf("%.2f", r.OtherCores), perRequest, fmt.Sprintf("%.0f %%", r.Stolen), fmt.Sprint(len(r.Rounds)),
	}
}

// count formats a number, and returns "" for 0.
func count(n int) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprint(n)
}

// Millis formats a number of milliseconds, and returns "" for 0.
func Millis(ms float64) string {
	switch {
	case ms == 0:
		return ""
	case ms < 10:
		return fmt.Sprintf("%.2f ms", ms)
	}
	return fmt.Sprintf("%.0f ms", ms)
}

// short formats a figure with two decimal places, or with none from 100 on.
func short(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// WriteSection replaces a section of a Markdown file. The section is between two lines, which for
// the section "reads" are
//
//	<!-- make bench writes reads from here -->
//	<!-- to here: reads -->
//
// The rest of the file does not change. It is an error if the file does not contain both lines
// exactly once.
func WriteSection(file, name, text string) error {
	before, _, behind, err := findSection(file, name)
	if err != nil {
		return err
	}
	return os.WriteFile(file, []byte(before+frame(text)+behind), 0o644)
}

// CheckSection returns an error if the text of a section differs. Then a person has edited the
// section, or it has the results of another run.
func CheckSection(file, name, text string) error {
	_, now, _, err := findSection(file, name)
	if err == nil && now != frame(text) {
		err = fmt.Errorf("%s: section %s differs from the saved results", file, name)
	}
	return err
}

// frame returns the text with an empty line before and after it, unless the text is empty.
func frame(text string) string {
	if text = strings.Trim(text, "\n"); text == "" {
		return ""
	}
	return "\n" + text + "\n\n"
}

// findSection returns the text of a section, and the text before and after it with the two lines
// that mark the section.
func findSection(file, name string) (before, text, behind string, err error) {
	document, err := os.ReadFile(file)
	if err != nil {
		return "", "", "", fmt.Errorf("section %s: %w", name, err)
	}
	begin, end := "<!-- make bench writes "+name+" from here -->\n", "<!-- to here: "+name+" -->\n"
	before, text, begins := strings.Cut(string(document), begin)
	text, behind, ends := strings.Cut(text, end)
	if !begins || !ends || strings.Contains(before+text+behind, begin) || strings.Contains(before+text+behind, end) {
		return "", "", "", fmt.Errorf("%s: section %s: want each of these lines exactly once, in this order: %s and %s", file, name, strings.TrimSpace(begin), strings.TrimSpace(end))
	}
	return before + begin, text, end + behind, nil
}
