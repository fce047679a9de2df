package process

import (
	"os"
	"syscall"
)

// FileOwner returns the user ID of a file's owner.
func FileOwner(info os.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }
