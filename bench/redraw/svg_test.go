package benchmark_test

import (
	"encoding/xml"
	"slices"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/google/go-cmp/cmp"
)

func TestPivotTableAlignsCells(t *testing.T) {
	t.Parallel()
	got := benchmark.PivotTable("what", []benchmark.Cell{
		{Row: "a", Column: "x", Text: "1 µs"},
		{Row: "b", Column: "y", Text: "2"},
		{Row: "a", Column: "y", Text: "3"},
	})

	want := "|what|x   |y|\n|----|----|-|\n|a   |1 µs|3|\n|b   |    |2|\n"
	if got != want {
		t.Errorf("PivotTable returned:\n%swant:\n%s", got, want)
	}
}

// Panels are scaled independently, every non-zero value gets a visible bar, and text is escaped.
func TestChartScalesBarsAndEscapesText(t *testing.T) {
	t.Parallel()
	chart := benchmark.Chart{Title: "a < b", Panels: []benchmark.Panel{
		{Title: "first", Bars: []benchmark.Bar{{Value: 1000}, {Value: 500}, {Value: 1}}},
		{Title: "not measured"},
		{Title: "second", Bars: []benchmark.Bar{{Value: 2}, {Value: 0}}},
	}}

	var image struct {
		Texts []string `xml:"text"`
		Bars  []struct {
			Width int `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := xml.Unmarshal([]byte(chart.SVG()), &image); err != nil {
		t.Fatal(err)
	}

	var widths []int
	for _, bar := range image.Bars {
		widths = append(widths, bar.Width)
	}
	if diff := cmp.Diff([]int{170, 85, 1, 170, 0}, widths); diff != "" {
		t.Errorf("bar widths mismatch (-want +got):\n%s", diff)
	}
	if !slices.Contains(image.Texts, "a < b") {
		t.Errorf("labels = %q, want them to include the title", image.Texts)
	}
	if slices.Contains(image.Texts, "not measured") {
		t.Errorf("labels = %q, want the empty panel to be omitted", image.Texts)
	}
}

func TestMissingOrStaleGeneratedFilesAreDetected(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	files := benchmark.Files{"a.md": "5 times"}
	if err := files.Check(dir); err == nil {
		t.Error("Check succeeded with a missing file, want an error")
	}

	if err := files.Write(dir); err != nil {
		t.Fatal(err)
	}
	if err := files.Check(dir); err != nil {
		t.Errorf("Check after Write: %v", err)
	}

	files["a.md"] = "6 times"
	if err := files.Check(dir); err == nil {
		t.Error("Check succeeded with a stale file, want an error")
	}
}
