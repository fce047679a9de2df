package main

import (
	"encoding/xml"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// Panels are scaled independently, every non-zero value gets a visible bar, and text is escaped.
func TestChartScalesBarsAndEscapesText(t *testing.T) {
	t.Parallel()
	c := chart{Title: "a < b", Panels: []panel{
		{Title: "first", Bars: []bar{{Value: 1000}, {Value: 500}, {Value: 1}}},
		{Title: "not measured"},
		{Title: "second", Bars: []bar{{Value: 2}, {Value: 0}}},
	}}

	var image struct {
		Texts []string `xml:"text"`
		Bars  []struct {
			Width int `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := xml.Unmarshal([]byte(c.SVG()), &image); err != nil {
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
