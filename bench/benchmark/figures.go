package benchmark

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/dengine/dengine/test/stats"
)

// A Sheet formats the figures of one table, and keeps track of where they come from. Figures from
// any revision but the first one seen get a footnote mark. The zero value is ready to use.
type Sheet struct {
	HideRanges bool
	Precise    bool   // show two decimals for figures without a unit, as the targets have
	Counted    string // what was repeated; defaults to "rounds"

	sources []source
}

type source struct {
	Origin
	counts []int
}

// Median formats a figure's median and range with one decimal. unit may be empty. "ms" turns into
// seconds from 1,000, and "/s" has no decimal.
func (s *Sheet) Median(f Figure, unit string) string {
	if f.Count == 0 {
		return ""
	}

	format := "%.1f"
	switch {
	case unit == "" && s.Precise:
		format = "%.2f"
	case unit == "/s":
		format, unit = "%.0f", ""
	case unit == "ms" && f.Median >= 1000:
		f.Median, f.Lowest, f.Highest, unit = f.Median/1000, f.Lowest/1000, f.Highest/1000, "s"
	}

	text := strings.TrimSpace(fmt.Sprintf(format+" %s", f.Median, unit))
	if !s.HideRanges && f.Lowest != f.Highest {
		text += fmt.Sprintf(" ("+format+"–"+format+")", f.Lowest, f.Highest)
	}
	return text + s.cite(f)
}

// Mean formats a figure's mean. It is for failures, which a median would hide, and so it only
// returns "0" if there were none at all.
func (s *Sheet) Mean(f Figure) string {
	switch {
	case f.Count == 0:
		return ""
	case f.Mean == 0:
		return "0" + s.cite(f)
	case f.Mean < 0.1:
		return "under 0.1" + s.cite(f)
	}
	return fmt.Sprintf("%.1f", f.Mean) + s.cite(f)
}

// cite records f's origin, and returns its footnote mark.
func (s *Sheet) cite(f Figure) string {
	i := slices.IndexFunc(s.sources, func(src source) bool { return src.Origin == f.Origin })
	if i < 0 {
		i, s.sources = len(s.sources), append(s.sources, source{Origin: f.Origin})
	}
	s.sources[i].counts = append(s.sources[i].counts, f.Count)
	return mark(i)
}

func mark(i int) string { return strings.Repeat("†", i) }

// Caption returns a sentence for each revision that the figures so far come from.
func (s *Sheet) Caption() string {
	var sentences []string
	for i, src := range s.sources {
		count := fmt.Sprint(slices.Min(src.counts))
		if most := slices.Max(src.counts); most > slices.Min(src.counts) {
			count += fmt.Sprint(" to ", most)
		}
		sentences = append(sentences, strings.TrimSpace(fmt.Sprintf("%s Revision %s, %s, %d cores (%s), %s: %s.",
			mark(i), src.Commit, src.Date, src.Cores, src.CPU, cmp.Or(s.Counted, "rounds"), count)))
	}
	return strings.Join(sentences, " ")
}

const notMeasured = "Not measured.\n"

// Table returns a Markdown table, followed by its caption.
func (s *Sheet) Table(header []string, rows [][]string) string {
	if len(s.sources) == 0 {
		return notMeasured
	}
	return stats.Table(header, rows) + "\n" + s.Caption() + "\n"
}

var tableMarkers = regexp.MustCompile(`(?s)<!-- make redraw: (\S+) -->\n.*?<!-- end -->`)

// FillTables returns page with each of the named tables between its markers, which look like this:
//
//	<!-- make redraw: NAME -->
//	<!-- end -->
//
// It returns an error if the page asks for a table that does not exist.
func FillTables(page string, tables map[string]string) (filled string, err error) {
	filled = tableMarkers.ReplaceAllStringFunc(page, func(old string) string {
		name := tableMarkers.FindStringSubmatch(old)[1]
		table, ok := tables[name]
		if !ok || strings.Count(old, "<!-- make redraw:") > 1 {
			err = fmt.Errorf("table %q is unknown or has no end marker", name)
		}
		return fmt.Sprintf("<!-- make redraw: %s -->\n%s<!-- end -->", name, table)
	})
	return filled, err
}
