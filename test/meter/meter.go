// Package meter measures the CPU, memory and disk usage of processes on Linux. It is shared by the
// long-running tests and the benchmarks.
package meter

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
type Use struct {
	Took    time.Duration // time between the readings
	Load    float64       // cores used by the load generator
	Servers float64       // cores used by all the servers combined
	Each    []float64     // cores used by each server, in the order passed to New
	Others  float64       // cores used by all other processes; should be close to 0
	Stolen  float64       // percentage of total CPU time that the hypervisor gave to other VMs
	Written float64       // bytes per second written to disk by the servers
	Flushes float64       // cache flushes per second across all disks and processes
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
	if r.written, err = Written(m.servers...); err != nil {
		return r, fmt.Errorf("read the bytes that were written: %w", err)
	}
	if r.flushes, err = Flushes(); err != nil {
		return r, fmt.Errorf("read the flushes of the disks: %w", err)
	}

	for _, who := range [...]int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var own syscall.Rusage
		if err := syscall.Getrusage(who, &own); err != nil {
			return r, fmt.Errorf("read the CPU time of this process: %w", err)
		}
		r.load += time.Duration(own.Utime.Nano() + own.Stime.Nano())
	}
	return r, nil
}

// since returns the usage between prev and r.
func (r reading) since(then reading) Use {
	passed := r.at.Sub(then.at).Seconds()
	u := Use{
		Took:    r.at.Sub(then.at),
		Load:    (r.load - then.load).Seconds() / passed,
		Stolen:  r.machine.StolenSince(then.machine),
		Written: float64(r.written-then.written) / passed,
		Flushes: float64(r.flushes-then.flushes) / passed,
	}

	for i, t := range r.servers {
		u.Each = append(u.Each, (t-then.servers[i]).Seconds()/passed)
		u.Servers += u.Each[i]
	}
	u.Others = max(r.machine.BusySince(then.machine)*float64(runtime.NumCPU())-u.Load-u.Servers, 0)
	return u
}

// Measure calls fn and returns the resources used while it ran.
func (m Meter) Over(wait func()) (Use, error) {
	before, err := m.read()
	if err != nil {
		return Use{}, err
	}
	wait()
	after, err := m.read()
	if err != nil {
		return Use{}, err
	}
	return after.since(before), nil
}

// MachineTime is the total CPU time across all cores since boot, in clock ticks. It is zero if
// /proc/stat cannot be read.
type MachineTime struct{ all, idle, stolen uint64 }

// ReadMachineTime returns the current MachineTime. It uses the user, nice, system, idle, iowait,
// irq, softirq and steal fields from proc_stat(5). Guest time is already included in user and nice.
func ReadMachineTime() (t MachineTime) {
	const idle, wait, steal, fields = 3, 4, 7, 8
	b, err := os.ReadFile("/proc/stat")
	if err != nil {
		return t
	}

	line, _, _ := strings.Cut(string(b), "\n")
	words := strings.Fields(line)
	if len(words) <= fields || words[0] != "cpu" {
		return t
	}

	for i, w := range words[1 : fields+1] {
		n, err := strconv.ParseUint(w, 10, 64)
		if err != nil {
			return MachineTime{}
		}
		t.all += n
		switch i {
		case idle, wait:
			t.idle += n
		case steal:
			t.stolen = n
		}
	}
	return t
}

// BusySince returns the machine's CPU utilisation since prev, as a fraction between 0 and 1.
func (t MachineTime) BusySince(then MachineTime) float64 {
	if t.all <= then.all {
		return 0
	}
	return 1 - float64(t.idle-then.idle+t.stolen-then.stolen)/float64(t.all-then.all)
}

// StolenSince returns the percentage of CPU time that the hypervisor has given to other VMs since
// prev. High steal time explains most stalls.
func (t MachineTime) StolenSince(then MachineTime) float64 {
	if t.all <= then.all {
		return 0
	}
	return 100 * float64(t.stolen-then.stolen) / float64(t.all-then.all)
}

// processTime returns the user and system CPU time of a process, summed over its threads. It reads
// the process's CPU clock, which has nanosecond resolution, unlike /proc.
func processTime(pid int) (time.Duration, error) {
	const scheduled = 2 // CPUCLOCK_SCHED in the kernel; clock_getcpuclockid(3) computes the same id
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|scheduled), &t)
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
	const parent = 1
	if _, err := processStat(pid); err != nil {
		return nil, err
	}
	all, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}

	out := []int{pid}
	for _, e := range all {
		child, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		words, err := processStat(child)
		if err == nil && len(words) > parent && words[parent] == strconv.Itoa(pid) {
			out = append(out, child)
		}
	}
	return out, nil
}

// Resident returns the total resident memory of the given processes, in bytes. Shared memory is
// counted once per process.
func Resident(pids ...int) (sum int, err error) {
	const resident = 1 // measured in pages; see proc_pid_statm(5)
	for _, pid := range pids {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
		if err != nil {
			return 0, err
		}

		words := strings.Fields(string(b))
		if len(words) <= resident {
			return 0, fmt.Errorf("/proc/%d/statm has only %d fields", pid, len(words))
		}
		pages, err := strconv.Atoi(words[resident])
		if err != nil {
			return 0, fmt.Errorf("/proc/%d/statm: %w", pid, err)
		}
		sum += pages * os.Getpagesize()
	}
	return sum, nil
}

// BytesWritten returns the total number of bytes that the given processes have written to disk.
// Data that is overwritten while still in the page cache is only counted once.
func Written(pids ...int) (sum int64, err error) {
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

		n, err := flushesIn(string(b))
		if err != nil {
			return 0, fmt.Errorf("%s: %w", d, err)
		}
		sum += n
	}
	return sum, nil
}

// parseFlushes extracts the flush count from a disk's stat file (see Documentation/block/stat.rst
// in the Linux source). It returns 0 on kernels older than 5.5.
func flushesIn(stat string) (int64, error) {
	const flushes = 15
	words := strings.Fields(stat)
	if len(words) <= flushes {
		return 0, nil
	}
	return strconv.ParseInt(words[flushes], 10, 64)
}
