//go:build !linux

package sock

import "golang.org/x/sys/unix"

// openPipe returns nil, because only Linux has splice(2).
func openPipe() *pipe { return nil }

func splice(_, _, _ int) (int, error) { return 0, unix.ENOSYS }
