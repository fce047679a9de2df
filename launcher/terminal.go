package launcher

import (
	"io"
	"os"
	"strings"

	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/fatih/color"
)

// clearScreen is the escape sequence that clears the terminal and moves the cursor to the top left.
const clearScreen = "\x1b[H\x1b[2J"

// overwrite adds escape sequences that draw text over the previous frame. Clearing the whole screen
// first would flicker, so it erases only the parts that text does not cover.
func overwrite(text string) string {
	const home, clearLine, clearBelow = "\x1b[H", "\x1b[K", "\x1b[J"
	return home + strings.ReplaceAll(text, "\n", clearLine+"\n") + clearBelow
}

// isTerminal reports whether out is a terminal, or has a File method that returns one.
func isTerminal(out io.Writer) bool {
	if wrapper, ok := out.(interface{ File() *os.File }); ok {
		out = wrapper.File() // if this is nil, Stat fails
	}

	f, ok := out.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// text returns the text formatter for out. Colour is enabled only on a terminal, and honours
// NO_COLOR through package color.
func (c Config) text(out io.Writer) report.Text {
	return report.Text{Command: c.command(), Colour: isTerminal(out) && !color.NoColor, Detached: c.Detach != nil}
}
