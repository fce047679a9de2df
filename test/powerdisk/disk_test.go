package powerdisk_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

func shell(d *powerdisk.Disk, script string) *exec.Cmd {
	return exec.Command("sh", "-ec", `cd "$0"; `+script, d.Path())
}

func run(t *testing.T, d *powerdisk.Disk, script string) string {
	t.Helper()
	out, err := shell(d, script).CombinedOutput()
	if err != nil {
		t.Fatalf("script %q failed: %v: %s", script, err, out)
	}
	return string(out)
}

// listFiles is a script that prints the name and contents of every file.
const listFiles = `for f in $(find . -type f | sort); do printf '%s=%s ' "${f#./}" "$(cat $f)"; done`

// In these scripts, "sync FILE" calls fsync on FILE.
func TestPowerCutKeepsOnlyWhatPOSIXGuarantees(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)

	for script, want := range map[string]string{
		"echo 1 >a":                             "",
		"echo 1 >a; sync a":                     "",
		"echo 1 >a; sync .":                     "a= ",
		"echo 1 >a; sync a .":                   "a=1 ",
		"echo 1 >a; sync a .; echo 2 >a":        "a=1 ",
		"echo 1 >a; sync a .; mv a b":           "a=1 ",
		"echo 1 >a; sync a; mv a b; sync .":     "b=1 ",
		"echo 1 >a; sync a .; rm a":             "a=1 ",
		"mkdir d; echo 1 >d/a; sync d/a d":      "",
		"mkdir d; echo 1 >d/a; sync d/a d d/..": "d/a=1 ",
	} {
		d := powerdisk.New(t)
		run(t, d, script)
		d.Cut(powerdisk.Loss{})
		if got := run(t, d, listFiles); got != want {
			t.Errorf("%s: files after the power cut = %q, want %q", script, got, want)
		}
	}
}

func TestPowerCutCanLeaveTornWrites(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	d := powerdisk.New(t)

	run(t, d, "touch a; sync .; yes | dd of=a bs=64k count=1 iflag=fullblock")
	d.Cut(powerdisk.Loss{Keep: 0.5})

	b, err := os.ReadFile(filepath.Join(d.Path(), "a"))
	if err != nil {
		t.Fatal(err)
	}
	keptAfterLost := append(make([]byte, 512), bytes.Repeat([]byte("y\n"), 256)...)
	if !bytes.Contains(b, keptAfterLost) {
		t.Error("the write was not torn: want a lost sector followed by a surviving one")
	}
}

func TestDiskCanBeFrozenAtChosenOperation(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	d := powerdisk.New(t)
	d.FreezeAt("^create b$", 2)

	cmd := shell(d, "for f in a b c d; do echo 1 >$f; done")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Within(harness.WaitTimeout, d.Frozen)
	_ = cmd.Process.Kill() // if the shell has already exited, the check below fails
	_ = cmd.Wait()
	d.Thaw()

	if got, want := run(t, d, listFiles), "a=1 b=1 "; got != want {
		t.Errorf("files written before the disk froze = %q, want %q", got, want)
	}
}

// The lost write remains readable until the page cache is dropped.
func TestFailedSyncLeavesWriteInPageCache(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	d := powerdisk.New(t)
	run(t, d, "echo 1 >a; sync a .; cat a")

	d.FailSync("^a$", 0)
	got := run(t, d, "echo 2 1<>a; sync a 2>/dev/null || echo failed; sync a; cat a; "+
		"dd if=a iflag=nocache count=0 status=none; cat a")
	if want := "failed\n2\n1\n"; got != want {
		t.Errorf("script printed %q, want %q (a failed sync, the cached value, then the value on disk)", got, want)
	}
}

// A child that inherits a file on the disk can deadlock the process that serves it.
func TestMountingDoesNotLeakFilesToChildProcesses(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)

	var children sync.WaitGroup
	t.Cleanup(children.Wait)
	for range 3 {
		children.Go(func() {
			for t.Context().Err() == nil {
				files, err := exec.Command("ls", "-l", "/dev/fd/").Output()
				if err != nil {
					t.Errorf("list a child's open files: %v", err)
					return
				}
				if bytes.Contains(files, []byte(t.Name())) { // part of each mount point's path
					t.Errorf("a child inherited a file on a disk:\n%s", files)
					return
				}
			}
		})
	}

	for range 200 {
		t.Run("mount", func(t *testing.T) { powerdisk.New(t) })
	}
}
