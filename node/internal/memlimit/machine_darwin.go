package memlimit

import "golang.org/x/sys/unix"

// machineMemory returns the size of the machine's memory in bytes.
func machineMemory() uint64 {
	size, _ := unix.SysctlUint64("hw.memsize") // every version of macOS has it
	return size
}
