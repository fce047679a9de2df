package memlimit

import "golang.org/x/sys/unix"

// machineMemory returns the size of the machine's memory in bytes.
func machineMemory() uint64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // fails only for an invalid address
	return uint64(info.Totalram) * uint64(info.Unit)
}
