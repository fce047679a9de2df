package memlimit

import "golang.org/x/sys/unix"

// machineMemory returns the total physical memory in bytes.
func machineMemory() uint64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // can only fail if passed a bad pointer
	return uint64(info.Totalram) * uint64(info.Unit)
}
