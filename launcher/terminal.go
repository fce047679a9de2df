package launcher

import (
	"io"
	"os"
	"strings"

	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/fatih/color"
)

// clearScreen clears a terminal and moves to its first line.
const clearScreen = "\x1b[H\x1b[2J"

// overwrite returns text that replaces the previous text on a terminal. It clears only what the new
// text leaves over, because a screen that is cleared first flickers.
func overwrite(text string) string {
	const home, clearLine, clearBelow = "\x1b[H", "\x1b[K", "\x1b[J"
	return home + strings.ReplaceAll(text, "\n", clearLine+"\n") + clearBelow
}

func isTerminal(out io.Writer) bool {
	f, ok := out.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// text returns the settings for text output. Colours are for terminals only; package color checks
// NO_COLOR.
func (c Config) text(out io.Writer) report.Text {
	return report.Text{Command: c.command(), Colour: isTerminal(out) && !color.NoColor, Detached: c.Detach != nil}
}
