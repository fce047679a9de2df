package procstat_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/procstat"
)

// This process acts as both the load generator and the server, so its CPU time is measured in two
// ways that should roughly agree. The test can't run in parallel, because other tests' child
// processes would count towards the load generator only.
func TestMeterMeasuresCPUTime(t *testing.T) {
	usage, err := procstat.New(os.Getpid()).Measure(func() {
		// Spin for a fixed amount of CPU time rather than wall time, in case the machine is busy.
		for end := cpuTime(t) + 200*time.Millisecond; cpuTime(t) < end; {
		}
	})
	if err != nil {
		t.Fatal(err)
	}

	if usage.Load <= 0 {
		t.Errorf("load generator CPU = %v cores, want more than 0", usage.Load)
	}
	if usage.Servers < usage.Load/2 || usage.Servers > usage.Load*2 {
		t.Errorf("the server used %v cores, want between half and twice the load generator's %v", usage.Servers, usage.Load)
	}

	if _, err := procstat.New(1 << 24).Measure(func() {}); err == nil {
		t.Error("Measure succeeded for a nonexistent process, want an error")
	}
}

// cpuTime returns the CPU time that this process has used so far.
func cpuTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func TestCPUTimeIncludesExitedChildProcesses(t *testing.T) {
	t.Parallel()
	child := exec.Command("sh", "-c", "i=0; while [ $i -lt 300000 ]; do i=$((i+1)); done")
	var err error
	usage, meterErr := procstat.New().Measure(func() { err = child.Run() })
	if err := errors.Join(err, meterErr); err != nil {
		t.Fatal(err)
	}

	childTime := child.ProcessState.UserTime()
	if load := time.Duration(usage.Load * float64(usage.Elapsed)); load < childTime {
		t.Errorf("load generator CPU time = %v, want at least the %v used by its child", load, childTime)
	}
}

func TestProcessListIncludesChildrenUntilTheyExit(t *testing.T) {
	t.Parallel()
	child := exec.Command("cat")
	stdin, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}

	self := os.Getpid()
	processes, err := procstat.WithChildren(self)
	if err != nil {
		t.Fatalf("WithChildren: %v", err)
	}
	if processes[0] != self {
		t.Errorf("first PID = %d, want our own (%d)", processes[0], self)
	}
	if !slices.Contains(processes, child.Process.Pid) {
		t.Errorf("PIDs = %v, want them to include child %d", processes, child.Process.Pid)
	}
	if slices.Contains(processes, os.Getppid()) {
		t.Errorf("PIDs = %v, want them to exclude parent %d", processes, os.Getppid())
	}

	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
	processes, err = procstat.WithChildren(self)
	if err != nil {
		t.Fatalf("WithChildren after the child exited: %v", err)
	}
	if slices.Contains(processes, child.Process.Pid) {
		t.Errorf("PIDs = %v, want them to exclude exited child %d", processes, child.Process.Pid)
	}

	if _, err := procstat.WithChildren(1 << 30); err == nil {
		t.Error("WithChildren succeeded for a nonexistent process, want an error")
	}
}

func TestResidentMemoryGrowsWhenPagesAreTouched(t *testing.T) {
	const size = 64 << 20
	before, err := procstat.Resident(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}

	block := make([]byte, size)
	for i := 0; i < size; i += 4096 {
		block[i] = 1
	}
	after, err := procstat.Resident(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if growth := after - before; growth < size/2 || growth > 4*size {
		t.Errorf("resident memory grew by %d bytes, want about %d", growth, len(block))
	}

	twice, err := procstat.Resident(os.Getpid(), os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if twice < after*3/2 {
		t.Errorf("resident memory with the same process listed twice = %d, want about %d", twice, 2*after)
	}

	if _, err := procstat.Resident(1 << 30); err == nil {
		t.Error("Resident succeeded for a nonexistent process, want an error")
	}
}

// A synced write shows up in the byte count and, if the disk has a cache, in the flush count.
func TestDiskWritesAreCounted(t *testing.T) {
	const size = 4 << 20
	before, err := procstat.BytesWritten(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	flushesBefore, err := procstat.Flushes()
	if err != nil {
		t.Fatal(err)
	}

	f, err := os.Create(filepath.Join(t.TempDir(), "much"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}

	after, err := procstat.BytesWritten(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if n := after - before; n != 0 && (n < size || n > 2*size) { // 0 on an in-memory file system
		t.Errorf("BytesWritten increased by %d, want about %d", n, size)
	}

	flushesAfter, err := procstat.Flushes()
	if err != nil {
		t.Fatal(err)
	}
	if flushesAfter < flushesBefore {
		t.Errorf("flush count after the sync = %d, want at least %d", flushesAfter, flushesBefore)
	}

	if _, err := procstat.BytesWritten(1 << 30); err == nil {
		t.Error("BytesWritten succeeded for a nonexistent process, want an error")
	}
}
