package meter_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/meter"
)

// The meter sees CPU time both of the load and of the servers. Here, this process is both, and its
// time is read in two ways. The test does not run in parallel, since child processes of other tests
// would count as load, but not as servers.
func TestMeterSeesCPUTime(t *testing.T) {
	use, err := meter.New(os.Getpid()).Over(func() {
		for end := cpuTime(t) + 200*time.Millisecond; cpuTime(t) < end; { // CPU time, since other processes may be busy
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	if use.Load <= 0 || use.Servers < use.Load/2 || use.Servers > use.Load*2 {
		t.Errorf("CPU use: got %+v, want some for the load, and half to twice as much for the servers", use)
	}
	if _, err := meter.New(1 << 24).Over(func() {}); err == nil {
		t.Error("the meter returns no error for a process that does not exist")
	}
}

// cpuTime returns the CPU time of this process so far.
func cpuTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// The CPU time of the load includes child processes that have ended.
func TestMeterSeesChildren(t *testing.T) {
	t.Parallel()
	child := exec.Command("sh", "-c", "i=0; while [ $i -lt 300000 ]; do i=$((i+1)); done")
	var err error
	use, meterErr := meter.New().Over(func() { err = child.Run() })
	if err := errors.Join(err, meterErr); err != nil {
		t.Fatal(err)
	}
	took := child.ProcessState.UserTime()
	if load := time.Duration(use.Load * float64(use.Took)); load < took {
		t.Errorf("the load has %v of CPU time, but its child process alone took %v", load, took)
	}
}

// WithChildren returns a process and its running child processes.
func TestWithChildren(t *testing.T) {
	t.Parallel()
	child := exec.Command("cat")
	hold, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	self := os.Getpid()
	processes, err := meter.WithChildren(self)
	if err != nil || processes[0] != self || !slices.Contains(processes, child.Process.Pid) {
		t.Errorf("%v, %v; want %d first, and %d", processes, err, self, child.Process.Pid)
	}
	if slices.Contains(processes, os.Getppid()) {
		t.Error("the parent process is among the children")
	}
	if err := hold.Close(); err != nil {
		t.Fatal(err)
	}
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
	if processes, err = meter.WithChildren(self); err != nil || slices.Contains(processes, child.Process.Pid) {
		t.Errorf("WithChildren: got %v, %v, want a list without %d, which has ended", processes, err, child.Process.Pid)
	}
	if _, err := meter.WithChildren(1 << 30); err == nil {
		t.Error("no error for a process that does not exist")
	}
}

// Memory becomes resident when it is written.
func TestResident(t *testing.T) {
	const much = 64 << 20
	before, err := meter.Resident(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	block := make([]byte, much)
	for i := 0; i < much; i += 4096 {
		block[i] = 1
	}
	after, err := meter.Resident(os.Getpid())
	if err != nil || after-before < much/2 || after-before > 4*much {
		t.Errorf("%d B more are resident (error %v) after %d B were written", after-before, err, len(block))
	}
	twice, err := meter.Resident(os.Getpid(), os.Getpid())
	if err != nil || twice < after*3/2 {
		t.Errorf("%d B for the process twice, %d B for once; error %v", twice, after, err)
	}
	if _, err := meter.Resident(1 << 30); err == nil {
		t.Error("no error for a process that does not exist")
	}
}

// Data that this process writes and syncs is counted in bytes and, on a disk with a cache, as a
// flush.
func TestWritten(t *testing.T) {
	const much = 4 << 20
	before, err := meter.Written(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	flushed, err := meter.Flushes()
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(filepath.Join(t.TempDir(), "much"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write(make([]byte, much)); err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
	after, err := meter.Written(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if n := after - before; n != 0 && (n < much || n > 2*much) { // 0 if the directory is in memory
		t.Errorf("%d B were counted, want %d", n, much)
	}
	if again, err := meter.Flushes(); err != nil || again < flushed {
		t.Errorf("%d flushes after the sync, %d before; error %v, want no error and no decrease", again, flushed, err)
	}
	if _, err := meter.Written(1 << 30); err == nil {
		t.Error("no error for a process that does not exist")
	}
}
