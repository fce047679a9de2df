package main

import (
	"fmt"
	"html"
	"slices"
	"strings"
)

// A chart is a horizontal bar chart made up of panels, which are laid out in two columns.
type chart struct {
	Title  string
	Panels []panel
	Notes  []string // footnotes giving the revision and date of the results
}

// A panel is a group of bars that share a zero-based scale.
type panel struct {
	Title string
	Bars  []bar
}

// A bar is a single value in a panel.
type bar struct {
	Label     string
	Value     float64
	Text      string // Value, formatted for display
	Highlight bool   // highlight the bar as a dengine result
}

// Layout dimensions, in pixels.
const (
	panelWidth = 440
	labelWidth = 185
	barWidth   = 170
	lineHeight = 20
)

// The background is transparent, so the colours must be readable on both white and black.
const (
	grey = "#747d88"
	blue = "#2f81f7"
)

// SVG renders the chart, omitting empty panels.
func (c chart) SVG() string {
	panels := slices.DeleteFunc(slices.Clone(c.Panels), func(p panel) bool { return len(p.Bars) == 0 })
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

// draw renders the panel with its title at (x, y).
func (p panel) draw(out *strings.Builder, x, y int) {
	writeText(out, x, y, `font-weight="bold"`, p.Title)
	highest := 0.0
	for _, b := range p.Bars {
		highest = max(highest, b.Value)
	}

	for _, b := range p.Bars {
		y += lineHeight
		length := 0
		if b.Value > 0 {
			length = max(int(barWidth*b.Value/highest), 1)
		}
		colour := grey
		if b.Highlight {
			colour = blue
		}

		fill := fmt.Sprintf("fill=%q", colour)
		writeText(out, x+labelWidth-8, y, fill+` text-anchor="end"`, b.Label)
		fmt.Fprintf(out, `<rect x="%d" y="%d" width="%d" height="14" %s/>`+"\n", x+labelWidth, y-12, length, fill)
		writeText(out, x+labelWidth+length+6, y, fill, b.Text)
	}
}

func writeText(out *strings.Builder, x, y int, attributes, text string) {
	fmt.Fprintf(out, `<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}
