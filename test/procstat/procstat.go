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

// MachineTime is the total CPU time across all cores since boot, in clock ticks. It is zero if
// /proc/stat cannot be read.
type MachineTime struct{ total, idle, stolen uint64 }

// ReadMachineTime returns the current MachineTime. It uses the user, nice, system, idle, iowait,
// irq, softirq and steal fields from proc_stat(5). Guest time is already included in user and nice.
func ReadMachineTime() (t MachineTime) {
	const idle, iowait, steal, numFields = 3, 4, 7, 8
	b, err := os.ReadFile("/proc/stat")
	if err != nil {
		return t
	}

	line, _, _ := strings.Cut(string(b), "\n")
	fields := strings.Fields(line)
	if len(fields) <= numFields || fields[0] != "cpu" {
		return t
	}

	for i, w := range fields[1 : numFields+1] {
		n, err := strconv.ParseUint(w, 10, 64)
		if err != nil {
			return MachineTime{}
		}
		t.total += n
		switch i {
		case idle, iowait:
			t.idle += n
		case steal:
			t.stolen = n
		}
	}
	return t
}

// BusySince returns the machine's CPU utilisation since prev, as a fraction between 0 and 1.
func (t MachineTime) BusySince(prev MachineTime) float64 {
	if t.total <= prev.total {
		return 0
	}
	return 1 - float64(t.idle-prev.idle+t.stolen-prev.stolen)/float64(t.total-prev.total)
}

// StolenSince returns the percentage of CPU time that the hypervisor has given to other VMs since
// prev. High steal time explains most stalls.
func (t MachineTime) StolenSince(prev MachineTime) float64 {
	if t.total <= prev.total {
		return 0
	}
	return 100 * float64(t.stolen-prev.stolen) / float64(t.total-prev.total)
}

// processTime returns the user and system CPU time of a process, summed over its threads. It reads
// the process's CPU clock, which has nanosecond resolution, unlike /proc.
func processTime(pid int) (time.Duration, error) {
	const cpuClockSched = 2 // CPUCLOCK_SCHED in the kernel; clock_getcpuclockid(3) computes the same id
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|cpuClockSched), &t)
	return time.Duration(t.Nano()), os.NewSyscallError("clock_gettime", err)
}

// processStat returns the fields of proc_pid_stat(5), starting with the third. The second field is
// the parenthesised process name, which may itself contain spaces and parentheses, so we skip to
// the last closing parenthesis.
func processStat(pid int) ([]string, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return nil, err
	}
	return strings.Fields(string(b[strings.LastIndexByte(string(b), ')')+1:])), nil
}

// WithChildren returns pid followed by the PIDs of its running children. This is needed for servers
// such as nginx that use worker processes.
func WithChildren(pid int) ([]int, error) {
	const ppidField = 1
	if _, err := processStat(pid); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}

	pids := []int{pid}
	for _, e := range entries {
		child, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		fields, err := processStat(child)
		if err == nil && len(fields) > ppidField && fields[ppidField] == strconv.Itoa(pid) {
			pids = append(pids, child)
		}
	}
	return pids, nil
}

// Resident returns the total resident memory of the given processes, in bytes. Shared memory is
// counted once per process.
func Resident(pids ...int) (sum int, err error) {
	const residentField = 1 // measured in pages; see proc_pid_statm(5)
	for _, pid := range pids {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
		if err != nil {
			return 0, err
		}

		fields := strings.Fields(string(b))
		if len(fields) <= residentField {
			return 0, fmt.Errorf("/proc/%d/statm has only %d fields", pid, len(fields))
		}
		pages, err := strconv.Atoi(fields[residentField])
		if err != nil {
			return 0, fmt.Errorf("/proc/%d/statm: %w", pid, err)
		}
		sum += pages * os.Getpagesize()
	}
	return sum, nil
}

// BytesWritten returns the total number of bytes that the given processes have written to disk.
// Data that is overwritten while still in the page cache is only counted once.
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
	disks, err := filepath.Glob("/sys/block/*/device")
	if err != nil {
		return 0, err
	}

	for _, d := range disks {
		b, err := os.ReadFile(filepath.Join(filepath.Dir(d), "stat"))
		if errors.Is(err, fs.ErrNotExist) { // the disk was removed
			continue
		}
		if err != nil {
			return 0, err
		}

		n, err := parseFlushes(string(b))
		if err != nil {
			return 0, fmt.Errorf("%s: %w", d, err)
		}
		sum += n
	}
	return sum, nil
}

// parseFlushes extracts the flush count from a disk's stat file (see Documentation/block/stat.rst
// in the Linux source). It returns 0 on kernels older than 5.5.
func parseFlushes(stat string) (int64, error) {
	const flushesField = 15
	fields := strings.Fields(stat)
	if len(fields) <= flushesField {
		return 0, nil
	}
	return strconv.ParseInt(fields[flushesField], 10, 64)
}
