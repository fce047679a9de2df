// Package procstat measures the CPU, memory and disk usage of processes on Linux. It is shared by the
// long-running tests and the benchmarks.
package procstat

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"github.com/prometheus/procfs/blockdevice"
	"golang.org/x/sys/unix"
)

// A Meter measures the CPU time and disk writes of a set of servers, and the CPU time of the load
// generator. The load generator is taken to be the current process plus any children that have
// exited.
type Meter struct {
	servers []int // PIDs
}

// New returns a Meter for the servers with the given PIDs.
func New(servers ...int) Meter { return Meter{servers: servers} }

// A reading is a snapshot of the machine and process counters.
type reading struct {
	at      time.Time
	load    time.Duration   // CPU time of the load generator
	servers []time.Duration // CPU time of each server
	written int64           // bytes written to disk by the servers
	flushes int64           // cache flushes across all disks
	machine MachineTime
}

// Usage describes the resources consumed between two readings. CPU usage is in cores, where 1 means
// one fully busy core.
type Usage struct {
	Elapsed   time.Duration // time between the readings
	Load      float64       // cores used by the load generator
	Servers   float64       // cores used by all the servers combined
	PerServer []float64     // cores used by each server, in the order passed to New
	Others    float64       // cores used by all other processes; should be close to 0
	Stolen    float64       // percentage of total CPU time that the hypervisor gave to other VMs
	Written   float64       // bytes per second written to disk by the servers
	Flushes   float64       // cache flushes per second across all disks and processes
}

func (m Meter) read() (reading, error) {
	r := reading{at: time.Now(), machine: ReadMachineTime()}
	for _, pid := range m.servers {
		t, err := processTime(pid)
		if err != nil {
			return r, fmt.Errorf("read the CPU time of process %d, which may have exited: %w", pid, err)
		}
		r.servers = append(r.servers, t)
	}

	var err error
	if r.written, err = BytesWritten(m.servers...); err != nil {
		return r, fmt.Errorf("read the bytes that were written: %w", err)
	}
	if r.flushes, err = Flushes(); err != nil {
		return r, fmt.Errorf("read the flushes of the disks: %w", err)
	}

	for _, who := range [...]int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var rusage syscall.Rusage
		if err := syscall.Getrusage(who, &rusage); err != nil {
			return r, fmt.Errorf("read the CPU time of this process: %w", err)
		}
		r.load += time.Duration(rusage.Utime.Nano() + rusage.Stime.Nano())
	}
	return r, nil
}

// since returns the usage between prev and r.
func (r reading) since(prev reading) Usage {
	seconds := r.at.Sub(prev.at).Seconds()
	u := Usage{
		Elapsed: r.at.Sub(prev.at),
		Load:    (r.load - prev.load).Seconds() / seconds,
		Stolen:  r.machine.StolenSince(prev.machine),
		Written: float64(r.written-prev.written) / seconds,
		Flushes: float64(r.flushes-prev.flushes) / seconds,
	}

	for i, t := range r.servers {
		u.PerServer = append(u.PerServer, (t-prev.servers[i]).Seconds()/seconds)
		u.Servers += u.PerServer[i]
	}
	u.Others = max(r.machine.BusySince(prev.machine)*float64(runtime.NumCPU())-u.Load-u.Servers, 0)
	return u
}

// Measure calls fn and returns the resources used while it ran.
func (m Meter) Measure(fn func()) (Usage, error) {
	before, err := m.read()
	if err != nil {
		return Usage{}, err
	}
	fn()
	after, err := m.read()
	if err != nil {
		return Usage{}, err
	}
	return after.since(before), nil
}

// MachineTime is the total CPU time across all cores since boot, in seconds. It is zero if
// /proc/stat cannot be read.
type MachineTime struct{ total, idle, stolen float64 }

// ReadMachineTime returns the current MachineTime.
func ReadMachineTime() MachineTime {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return MachineTime{}
	}
	stat, err := proc.Stat()
	if err != nil {
		return MachineTime{}
	}

	cpu := stat.CPUTotal
	busy := cpu.User + cpu.Nice + cpu.System + cpu.IRQ + cpu.SoftIRQ // User and Nice include guest time
	idle := cpu.Idle + cpu.Iowait
	return MachineTime{total: busy + idle + cpu.Steal, idle: idle, stolen: cpu.Steal}
}

// BusySince returns the machine's CPU utilisation since prev, as a fraction between 0 and 1.
func (t MachineTime) BusySince(prev MachineTime) float64 {
	if t.total <= prev.total {
		return 0
	}
	return 1 - (t.idle-prev.idle+t.stolen-prev.stolen)/(t.total-prev.total)
}

// StolenSince returns the percentage of CPU time that the hypervisor has given to other VMs since
// prev. High steal time explains most stalls.
func (t MachineTime) StolenSince(prev MachineTime) float64 {
	if t.total <= prev.total {
		return 0
	}
	return 100 * (t.stolen - prev.stolen) / (t.total - prev.total)
}

// processTime returns the user and system CPU time of a process, summed over its threads. It reads
// the process's CPU clock, which has nanosecond resolution, unlike /proc.
func processTime(pid int) (time.Duration, error) {
	const cpuClockSched = 2 // CPUCLOCK_SCHED in the kernel; clock_getcpuclockid(3) computes the same id
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|cpuClockSched), &t)
	return time.Duration(t.Nano()), os.NewSyscallError("clock_gettime", err)
}

// WithChildren returns pid followed by the PIDs of its running children. This is needed for servers
// such as nginx that use worker processes.
func WithChildren(pid int) ([]int, error) {
	if _, err := procfs.NewProc(pid); err != nil {
		return nil, err
	}
	procs, err := procfs.AllProcs()
	if err != nil {
		return nil, err
	}

	pids := []int{pid}
	for _, proc := range procs {
		if stat, err := proc.Stat(); err == nil && stat.PPID == pid {
			pids = append(pids, proc.PID)
		}
	}
	return pids, nil
}

// Resident returns the total resident memory of the given processes, in bytes. Shared memory is
// counted once per process.
func Resident(pids ...int) (sum int, err error) {
	for _, pid := range pids {
		proc, err := procfs.NewProc(pid)
		if err != nil {
			return 0, err
		}
		memory, err := proc.Statm()
		if err != nil {
			return 0, err
		}
		sum += int(memory.ResidentBytes())
	}
	return sum, nil
}

// BytesWritten returns the total number of bytes that the given processes have written to disk.
// Data that is overwritten while still in the page cache is only counted once.
//
// We don't use procfs here, because it rejects gVisor's version of the file, which misspells rchar.
func BytesWritten(pids ...int) (sum int64, err error) {
	for _, pid := range pids {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
		if err != nil {
			return 0, err
		}

		_, rest, found := strings.Cut(string(b), "\nwrite_bytes: ")
		line, _, _ := strings.Cut(rest, "\n")
		n, err := strconv.ParseInt(line, 10, 64)
		if !found || err != nil {
			return 0, fmt.Errorf("/proc/%d/io has no valid write_bytes", pid)
		}
		sum += n
	}
	return sum, nil
}

// Flushes returns the total number of cache flushes on this machine's disks, or 0 if the kernel
// does not count them. Every fsync requires a flush, but several can share one.
func Flushes() (sum int64, err error) {
	// Only physical devices have this link. Matching on it avoids double-counting partitions and
	// logical volumes.
	links, err := filepath.Glob("/sys/block/*/device")
	if len(links) == 0 {
		return 0, err
	}
	disks, err := blockdevice.NewDefaultFS()
	if err != nil {
		return 0, err
	}

	for _, link := range links {
		stat, _, err := disks.SysBlockDeviceStat(filepath.Base(filepath.Dir(link)))
		if errors.Is(err, fs.ErrNotExist) { // the disk was removed
			continue
		}
		if err != nil {
			return 0, fmt.Errorf("%s: %w", link, err)
		}
		sum += int64(stat.FlushRequestsCompleted)
	}
	return sum, nil
}
