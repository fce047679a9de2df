package node

import (
	"log"
	"os"
)

// Restore the standard logger's defaults. The log store imports github.com/coreos/pkg/capnslog,
// which reconfigures package log on import and would change the format and destination of the
// application's messages.
func init() {
	log.SetOutput(os.Stderr)
	log.SetFlags(log.LstdFlags)
}
