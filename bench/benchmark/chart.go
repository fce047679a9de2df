package benchmark

import (
	"fmt"
	"html"
	"slices"
	"strings"
)

// Chart is a picture of horizontal bars, in panels that are arranged in two columns.
type Chart struct {
	Title  string
	Panels []Panel
	Notes  []string // lines at the bottom, with the revision and the date of the figures
}

// Panel is a set of bars with a common scale, which begins at zero.
type Panel struct {
	Title string
	Bars  []Bar
}

// Bar is a figure in a panel.
type Bar struct {
	Label  string
	Value  float64
	Text   string // the value for people
	IsOurs bool   // the figure is dengine's
}

// The layout, in pixels.
const (
	panelWidth = 440
	labelWidth = 185
	barWidth   = 170
	lineHeight = 20
)

// The chart has no background. These colours have enough contrast on white and on black.
const (
	grey = "#747d88"
	blue = "#2f81f7"
)

// SVG returns the chart as an image. It leaves out panels without bars.
func (c Chart) SVG() string {
	panels := slices.DeleteFunc(slices.Clone(c.Panels), func(p Panel) bool { return len(p.Bars) == 0 })
	var body strings.Builder
	y := lineHeight
	writeText(&body, 0, y, `font-size="16" font-weight="bold"`, c.Title)
	y += lineHeight * 3 / 2
	for pair := range slices.Chunk(panels, 2) {
		bars := 0
		for column, p := range pair {
			p.draw(&body, column*panelWidth, y)
			bars = max(bars, len(p.Bars))
		}
		y += bars*lineHeight + lineHeight*7/4
	}
	for _, note := range c.Notes {
		writeText(&body, 0, y, `font-size="12"`, note)
		y += lineHeight * 4 / 5
	}
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d"`+
		` font-family="Helvetica, Arial, sans-serif" font-size="13" fill="%[3]s">`+"\n%[4]s</svg>\n",
		2*panelWidth, y, grey, body.String())
}

// draw writes the panel, with its title on the line y.
func (p Panel) draw(out *strings.Builder, x, y int) {
	writeText(out, x, y, `font-weight="bold"`, p.Title)
	highest := 0.0
	for _, bar := range p.Bars {
		highest = max(highest, bar.Value)
	}
	for _, bar := range p.Bars {
		y += lineHeight
		length := 0
		if bar.Value > 0 {
			length = max(int(barWidth*bar.Value/highest), 1)
		}
		colour := grey
		if bar.IsOurs {
			colour = blue
		}
		fill := fmt.Sprintf("fill=%q", colour)
		writeText(out, x+labelWidth-8, y, fill+` text-anchor="end"`, bar.Label)
		fmt.Fprintf(out, `<rect x="%d" y="%d" width="%d" height="14" %s/>`+"\n", x+labelWidth, y-12, length, fill)
		writeText(out, x+labelWidth+length+6, y, fill, bar.Text)
	}
}

func writeText(out *strings.Builder, x, y int, attributes, text string) {
	fmt.Fprintf(out, `<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}
