package launcher

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/internal/program/terminal"
	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/fatih/color"
)

// A printer writes the results of commands as text or JSON.
type printer struct {
	out  io.Writer
	json bool
	text report.Text
}

func (p printer) message(message string) error {
	if p.json {
		return json.NewEncoder(p.out).Encode(map[string]string{"message": message})
	}
	_, err := fmt.Fprintln(p.out, message)
	return err
}

// status prints s. JSON is indented with indent, or written on a single line if indent is empty.
func (p printer) status(s report.Status, indent string) error {
	if p.json {
		enc := json.NewEncoder(p.out)
		enc.SetIndent("", indent)
		return enc.Encode(s)
	}
	return p.text.WriteStatus(p.out, s)
}

// logLine prints one log line. In text mode, showName prefixes it with the process name.
func (p printer) logLine(name, line string, showName bool) (err error) {
	switch {
	case p.json:
		err = json.NewEncoder(p.out).Encode(struct {
			Process string `json:"process"`
			Line    string `json:"line"`
		}{name, line})
	case showName:
		_, err = fmt.Fprintf(p.out, "%s | %s\n", name, report.FormatLogLine(line))
	default:
		_, err = fmt.Fprintln(p.out, report.FormatLogLine(line))
	}
	return err
}

func (p printer) loadHeader() error {
	if p.json {
		return nil
	}
	_, err := io.WriteString(p.out, report.LoadHeader)
	return err
}

func (p printer) loadSample(stats loadgen.Stats, changes []string) error {
	if p.json {
		return report.EncodeLoad(p.out, time.Now(), 0, stats, changes)
	}
	return p.text.WriteLoad(p.out, time.Now(), stats, changes)
}

func (p printer) loadTotal(elapsed time.Duration, total loadgen.Stats) error {
	if p.json {
		return report.EncodeLoad(p.out, time.Now(), elapsed, total, nil)
	}
	return p.text.WriteLoadTotal(p.out, elapsed, total)
}

// clearScreen is the escape sequence that clears the terminal and moves the cursor to the top left.
const clearScreen = "\x1b[H\x1b[2J"

// overwrite adds escape sequences that draw text over the previous frame. Clearing the whole screen
// first would flicker, so it erases only the parts that text does not cover.
func overwrite(text string) string {
	const home, clearLine, clearBelow = "\x1b[H", "\x1b[K", "\x1b[J"
	return home + strings.ReplaceAll(text, "\n", clearLine+"\n") + clearBelow
}

// useColour reports whether out is a terminal, unless NO_COLOR is set.
func useColour(out io.Writer) bool { return terminal.Is(out) && !color.NoColor }
