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

// This process acts as both the load generator and the server, so its CPU time is measured in two
// ways that should roughly agree. The test can't run in parallel, because other tests' child
// processes would count towards the load generator only.
func TestMeterSeesCPUTime(t *testing.T) {
	use, err := meter.New(os.Getpid()).Over(func() {
		// Spin for a fixed amount of CPU time rather than wall time, in case the machine is busy.
		for end := cpuTime(t) + 200*time.Millisecond; cpuTime(t) < end; {
		}
	})
	if err != nil {
		t.Fatal(err)
	}

	if use.Load <= 0 || use.Servers < use.Load/2 || use.Servers > use.Load*2 {
		t.Errorf("CPU use: got %+v, want some for the load, and half to twice as much for the servers", use)
	}

	if _, err := meter.New(1 << 24).Over(func() {}); err == nil {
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
		t.Errorf("load generator CPU time = %v, want at least the %v used by its child", load, took)
	}
}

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
		t.Error("WithChildren succeeded for a nonexistent process, want an error")
	}
}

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
		t.Error("Resident succeeded for a nonexistent process, want an error")
	}
}

// A synced write shows up in the byte count and, if the disk has a cache, in the flush count.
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
	if n := after - before; n != 0 && (n < much || n > 2*much) { // 0 on an in-memory file system
		t.Errorf("BytesWritten increased by %d, want about %d", n, much)
	}

	if again, err := meter.Flushes(); err != nil || again < flushed {
		t.Errorf("%d flushes after the sync, %d before; error %v, want no error and no decrease", again, flushed, err)
	}

	if _, err := meter.Written(1 << 30); err == nil {
		t.Error("BytesWritten succeeded for a nonexistent process, want an error")
	}
}
