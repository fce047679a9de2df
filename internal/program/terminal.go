package program

import (
	"io"
	"os"

	"github.com/mattn/go-isatty"
)

// IsTerminal reports whether stream is a terminal, or has a File method that returns one. Other
// character devices, such as /dev/null, are not terminals.
func IsTerminal(stream io.Writer) bool {
	if wrapper, ok := stream.(interface{ File() *os.File }); ok {
		stream = wrapper.File()
	}

	f, ok := stream.(*os.File)
	return ok && f != nil && isatty.IsTerminal(f.Fd())
}
