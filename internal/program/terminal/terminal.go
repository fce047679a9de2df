// Package terminal recognises terminals. It is separate from package program so that the launcher can use it
// without depending on the settings.
package terminal

import (
	"io"
	"os"

	"github.com/mattn/go-isatty"
)

// Is reports whether stream is a terminal, or has a File method that returns one. Other
// character devices, such as /dev/null, are not terminals.
func Is(stream io.Writer) bool {
	if wrapper, ok := stream.(interface{ File() *os.File }); ok {
		stream = wrapper.File()
	}

	f, ok := stream.(*os.File)
	return ok && f != nil && isatty.IsTerminal(f.Fd())
}
