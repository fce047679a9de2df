package node

import (
	"log"
	"os"
)

// The log store imports github.com/coreos/pkg/capnslog, whose init takes over package log. That would
// change the format and the destination of the program's own messages, so this restores the defaults.
func init() {
	log.SetOutput(os.Stderr)
	log.SetFlags(log.LstdFlags)
}
