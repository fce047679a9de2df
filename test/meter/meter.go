// Package meter reads from Linux what processes use: CPU time, memory and disk writes. The long
// tests and the benchmarks share it.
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

// Meter measures the CPU time and the disk writes of the servers, and the CPU time of the load.
// The load is the current process, with those of its child processes that have ended.
type Meter struct {
	servers []int // process ids
}

// New returns a meter whose servers are the processes with these ids.
func New(servers ...int) Meter { return Meter{servers: servers} }

// reading has the counters of the machine and of the processes at one time.
type reading struct {
	at      time.Time
	load    time.Duration   // CPU time
	servers []time.Duration // CPU time of each server
	written int64           // bytes that the servers have written to disks
	flushes int64           // cache flushes of all disks
	machine MachineTime
}

// Use has what was used between two readings. CPU time is in cores: 1 is one core that was busy the
// whole time.
type Use struct {
	Took    time.Duration // time between the readings
	Load    float64       // CPU time of the load
	Servers float64       // CPU time of all servers
	Each    []float64     // CPU time of each server, in the order of New
	Others  float64       // CPU time of all other processes on this machine, which should be near 0
	Stolen  float64       // CPU time that the host gave to other virtual machines, in percent of all cores
	Written float64       // bytes per second that the servers wrote to disks
	Flushes float64       // cache flushes per second of all disks, requested by any process
}

func (m Meter) read() (reading, error) {
	r := reading{at: time.Now(), machine: ReadMachineTime()}
	for _, pid := range m.servers {
		t, err := processTime(pid)
		if err != nil {
			return r, fmt.Errorf("read the CPU time of process %d, which may have ended: %w", pid, err)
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

// since returns what was used between two readings.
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

// Over measures from the call of wait until wait returns.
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

// MachineTime is the time of all cores since the machine started, in clock ticks. It is zero if
// /proc/stat cannot be read.
type MachineTime struct{ all, idle, stolen uint64 }

// ReadMachineTime returns the current MachineTime. It uses these fields of proc_stat(5): user,
// nice, system, idle, iowait, irq, softirq and steal. The guest time is already part of user and
// nice.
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

// BusySince returns the share of the machine's time, from 0 to 1, in which its processes ran since
// the earlier reading.
func (t MachineTime) BusySince(then MachineTime) float64 {
	if t.all <= then.all {
		return 0
	}
	return 1 - float64(t.idle-then.idle+t.stolen-then.stolen)/float64(t.all-then.all)
}

// StolenSince returns the share of the machine's time, in percent, that the host gave to other
// virtual machines since the earlier reading. A high share explains most stalls.
func (t MachineTime) StolenSince(then MachineTime) float64 {
	if t.all <= then.all {
		return 0
	}
	return 100 * float64(t.stolen-then.stolen) / float64(t.all-then.all)
}

// processTime returns the CPU time of all threads of a process, in user and in system mode. Unlike
// /proc, the clock of a process counts nanoseconds.
func processTime(pid int) (time.Duration, error) {
	const scheduled = 2 // CPUCLOCK_SCHED in the kernel; clock_getcpuclockid(3) computes the same id
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|scheduled), &t)
	return time.Duration(t.Nano()), os.NewSyscallError("clock_gettime", err)
}

// processStat returns the fields of proc_pid_stat(5) from the third one on. The second field is the
// name of the process in parentheses. The name can contain spaces and parentheses, so the fields
// are split after the last one.
func processStat(pid int) ([]string, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return nil, err
	}
	return strings.Fields(string(b[strings.LastIndexByte(string(b), ')')+1:])), nil
}

// WithChildren returns the id of a process and those of its running child processes. For example,
// nginx works in child processes.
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

// Resident returns the resident memory of the processes, in bytes. Memory that several of them
// share is counted several times.
func Resident(pids ...int) (sum int, err error) {
	const resident = 1 // see proc_pid_statm(5); the unit is pages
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

// Written returns how many bytes the processes have written to disks so far. Data that was
// overwritten in the page cache counts once.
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

// Flushes returns how often the caches of this machine's disks have been flushed so far. Every
// fsync flushes the cache, but several can share one flush. The result is 0 if the kernel does not
// count flushes.
func Flushes() (sum int64, err error) {
	// Only real devices have this link. Without it, the flushes of partitions and of logical
	// volumes would count twice.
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

// flushesIn returns the number of flushes in a disk's statistics (Documentation/block/stat.rst in
// Linux), or 0 for kernels before 5.5.
func flushesIn(stat string) (int64, error) {
	const flushes = 15
	words := strings.Fields(stat)
	if len(words) <= flushes {
		return 0, nil
	}
	return strconv.ParseInt(words[flushes], 10, 64)
}
