package doctor

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	indent = 11 // width of the check name column
	width  = 80
)

// Print writes a report to out. It prints a one-line summary for each check that passed, and the
// problem, consequence and fix for each finding.
func Print(out io.Writer, checks []Check) error {
	var b strings.Builder
	for _, c := range checks {
		if len(c.Findings) == 0 {
			fmt.Fprintf(&b, "%-*s%s\n", indent, c.Name, c.Summary)
		}
		for _, f := range c.Findings {
			fmt.Fprintf(&b, "%-*s%s\n", indent, c.Name, strings.TrimSpace(wrap("! "+f.Problem)))
			if f.Consequence != "" {
				b.WriteString(wrap(f.Consequence))
			}
			if f.Fix != "" {
				b.WriteString(wrap("→ " + f.Fix))
			}
		}
	}

	_, err := io.WriteString(out, strings.Map(dropControl, b.String()))
	return err
}

// CountFindings returns the total number of findings.
func CountFindings(checks []Check) (count int) {
	for _, c := range checks {
		count += len(c.Findings)
	}
	return count
}

// dropControl is a strings.Map function that removes control characters other than newline. Saved
// responses may come from an untrusted source, and must not be able to control the terminal.
func dropControl(r rune) rune {
	if unicode.IsControl(r) && r != '\n' {
		return -1
	}
	return r
}

// wrap breaks text into indented lines.
func wrap(text string) string {
	var b strings.Builder
	margin := strings.Repeat(" ", indent)
	column := 0

	for word := range strings.FieldsSeq(text) {
		n := utf8.RuneCountInString(word)
		switch {
		case column == 0:
			b.WriteString(margin)
			column = indent
		case column+1+n > width:
			b.WriteString("\n" + margin)
			column = indent
		default:
			b.WriteByte(' ')
			column++
		}
		b.WriteString(word)
		column += n
	}
	return b.String() + "\n"
}
