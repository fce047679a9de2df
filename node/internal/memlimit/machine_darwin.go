package memlimit

import "golang.org/x/sys/unix"

// machineMemory returns the total physical memory in bytes.
func machineMemory() uint64 {
	size, _ := unix.SysctlUint64("hw.memsize") // available on all macOS versions
	return size
}
