package process

import (
	"os"
	"syscall"
)

// FileOwner returns the id of the user that owns a file.
func FileOwner(info os.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }
