package harness

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/dengine/dengine/internal/files/filelock"
)

// module is the import path of the module that contains the programs under test.
const module = "github.com/dengine/dengine"

// A builder compiles the programs once and keeps a private copy of them for this process.
type builder struct {
	name string // subdirectory of bin/harness
	tags []string

	once sync.Once
	dir  string
	err  error
}

// The programs can be built with or without fault injection.
var (
	releaseBuild = &builder{name: "shipped"}
	faultsBuild  = &builder{name: "faults", tags: []string{"faults"}}
)

// Programs returns the directory that contains the compiled programs, building them on first use.
func Programs(t T) string {
	t.Helper()
	return releaseBuild.programs(t)
}

// FaultyPrograms is like Programs but builds with the "faults" tag. In that build, nodes read the
// faults to inject from a file in their data directory (see node/internal/disk/storage/faults.go)
// and accept test-only flags (see node/internal/command/settings_faults.go).
func FaultyPrograms(t T) string {
	t.Helper()
	return faultsBuild.programs(t)
}

// StubbornNodeCommand is like NodeCommand, but the process does not exit on SIGTERM.
func StubbornNodeCommand(t T) string {
	t.Helper()
	return `sh -c 'trap "" TERM; ` + NodeCommand(t) + `; exec sleep 1h'`
}

// NodeCommand returns a value for dengine-up's --node-cmd flag that runs dengine-node.
func NodeCommand(t T) string {
	t.Helper()
	return filepath.Join(Programs(t), "dengine-node") +
		" --id {id} --data-dir {dir} --raft-listen {raft} --http-listen {http} --health-listen {health}"
}

func (b *builder) programs(t T) string {
	t.Helper()
	b.once.Do(func() { b.dir, b.err = b.compile() })
	if b.err != nil {
		t.Fatal(b.err)
	}
	return b.dir
}

// compile builds the programs in bin/harness, which all test packages share to avoid relinking. It
// returns a temporary copy of that directory, since a later build from different sources could
// overwrite the original.
func (b *builder) compile() (string, error) {
	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return "", fmt.Errorf("find the module %s: %w", module, err)
	}
	name, flags := b.name, []string(nil)
	if Race {
		name, flags = name+"-race", []string{"-race"}
	}
	buildDir := filepath.Join(strings.TrimSpace(string(root)), "bin", "harness", name)
	if err := os.MkdirAll(buildDir, 0o755); err != nil {
		return "", err
	}

	lock, err := os.Open(buildDir)
	if err != nil {
		return "", err
	}
	defer filelock.Close(lock)
	if err := filelock.Wait(lock); err != nil {
		return "", fmt.Errorf("lock %s: %w", buildDir, err)
	}

	// Omitting debug information halves the link time.
	args := append([]string{"build", "-o", buildDir + "/", "-ldflags=-w", "-tags", strings.Join(b.tags, ",")}, flags...)
	build := exec.Command("go", append(args, module+"/cmd/...", module+"/test/bank")...)
	build.Dir = strings.TrimSpace(string(root)) // the tests may be in a module that lacks the programs' dependencies
	build.Env = userEnv
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the programs: %w\n%s", err, out)
	}

	dir, err := os.MkdirTemp(tempDir, "dengine-bin-")
	if err != nil {
		return "", err
	}
	// Copy the files in a subprocess. If we wrote them ourselves, a concurrently forked child could
	// inherit a writable descriptor, and the kernel would refuse to execute the file. See
	// golang.org/issue/22315.
	if out, err := exec.Command("cp", "-R", buildDir+"/.", dir).CombinedOutput(); err != nil {
		return "", errors.Join(fmt.Errorf("copy the programs: %w\n%s", err, out), os.RemoveAll(dir))
	}
	return dir, nil
}

// tempDir is where the programs are copied to. It is captured at startup because tests may change
// TMPDIR.
var tempDir = os.TempDir()

// Cleanup deletes this process's copies of the programs. Commands that use Main should call it
// before exiting.
func Cleanup() {
	for _, b := range []*builder{releaseBuild, faultsBuild} {
		b.once.Do(func() { b.err = errors.New("the built programs have been deleted") })
		if b.dir != "" {
			_ = os.RemoveAll(b.dir)
		}
	}
}

// LookPath returns the path of a third-party program. It falls back to /usr/sbin, which is not
// always in PATH.
func LookPath(program string) (string, error) {
	for _, name := range []string{program, "/usr/sbin/" + program} {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s is not installed: run .ci/install as root", program)
}

// Version runs program with args and returns the first line of its combined output. The exit code
// is ignored because wrk fails after printing its version. Version returns an error if the program
// is not installed or prints nothing.
func Version(program string, args ...string) (string, error) {
	path, err := LookPath(program)
	if err != nil {
		return "", err
	}

	out, err := exec.Command(path, args...).CombinedOutput()
	line, _, _ := strings.Cut(string(out), "\n")
	if line = strings.TrimSpace(line); line == "" {
		return "", fmt.Errorf("%s %s prints nothing: %v", path, strings.Join(args, " "), err) // err may be nil
	}
	return line, nil
}

// StartProcess starts an arbitrary program in dir and stops it when the test finishes. The
// NAME=value pairs in env are added to the environment returned by CleanEnv.
func StartProcess(t T, dir, path string, args []string, env ...string) *Process {
	t.Helper()
	p := &Process{Name: filepath.Base(path), t: t, path: path, args: args, workDir: dir, env: append(CleanEnv(dir), env...)}
	p.Start()
	t.Cleanup(func() {
		p.signalAndWait(syscall.SIGTERM) // lets nginx shut down its workers too
		p.showLog()
	})
	return p
}

// WaitForPort waits until addr accepts TCP connections.
func WaitForPort(t T, what, addr string) {
	t.Helper()
	Eventually(t, what+" to listen on "+addr, func() error {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}
