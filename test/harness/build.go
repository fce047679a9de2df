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

// module is the module with the programs, in cmd and test/bank.
const module = "github.com/dengine/dengine"

// builder gives a test binary or a benchmark its own copy of the programs.
type builder struct {
	name string // of the build directory
	tags []string
	once sync.Once
	dir  string
	err  error
}

// Two builds: as released, and with the build tag faults.
var (
	shipped = &builder{name: "shipped"}
	faulty  = &builder{name: "faults", tags: []string{"faults"}}
)

// Programs builds the programs, once for each process, and returns their directory.
func Programs(t T) string {
	t.Helper()
	return shipped.programs(t)
}

// FaultyPrograms returns the directory of the programs built with the tag faults. Their nodes read faults from a file
// in the data directory (node/internal/disk/storage/faults.go), and have flags that only tests need
// (node/internal/command/settings_faults.go).
func FaultyPrograms(t T) string {
	t.Helper()
	return faulty.programs(t)
}

// StubbornNode returns a command for dengine-up --node-cmd: a dengine node whose process does not end at SIGTERM.
func StubbornNode(t T) string {
	t.Helper()
	return `sh -c 'trap "" TERM; ` + NodeCommand(t) + `; exec sleep 1h'`
}

// NodeCommand returns a command for dengine-up --node-cmd that runs a dengine node.
func NodeCommand(t T) string {
	t.Helper()
	return filepath.Join(Programs(t), "dengine-node") + " --id {id} --data-dir {dir} --raft-listen {raft} --http-listen {http} --health-listen {health}"
}

func (b *builder) programs(t T) string {
	t.Helper()
	b.once.Do(func() { b.dir, b.err = b.compile() })
	if b.err != nil {
		t.Fatal(b.err)
	}
	return b.dir
}

// compile builds in bin/harness of the module, so that all test packages share the linked programs. It returns a copy,
// because a later build may have other sources.
func (b *builder) compile() (string, error) {
	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return "", fmt.Errorf("find the module %s: %w", module, err)
	}
	name, flags := b.name, []string(nil)
	if Race {
		name, flags = name+"-race", []string{"-race"}
	}
	built := filepath.Join(strings.TrimSpace(string(root)), "bin", "harness", name)
	if err := os.MkdirAll(built, 0o755); err != nil {
		return "", err
	}
	lock, err := os.Open(built)
	if err != nil {
		return "", err
	}
	defer filelock.Close(lock)
	if err := filelock.Wait(lock); err != nil {
		return "", fmt.Errorf("lock %s: %w", built, err)
	}
	// Without debug information, linking takes half as long.
	args := append([]string{"build", "-o", built + "/", "-ldflags=-w", "-tags", strings.Join(b.tags, ",")}, flags...)
	build := exec.Command("go", append(args, module+"/cmd/...", module+"/test/bank")...)
	build.Env = userEnv
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the programs: %w\n%s", err, out)
	}
	dir, err := os.MkdirTemp(tempDir, "dengine-bin-")
	if err != nil {
		return "", err
	}
	// A separate process copies the files. If this process did, a program that it starts at the same time would inherit
	// a descriptor that is open for writing, and the kernel would refuse to run the copy (golang.org/issue/22315).
	if out, err := exec.Command("cp", "-R", built+"/.", dir).CombinedOutput(); err != nil {
		return "", errors.Join(fmt.Errorf("copy the programs: %w\n%s", err, out), os.RemoveAll(dir))
	}
	return dir, nil
}

// tempDir holds the copies. It is read at the start, because a test may set TMPDIR to a directory of its own.
var tempDir = os.TempDir()

// Cleanup deletes the copies. A program that uses Main calls Cleanup before it exits.
func Cleanup() {
	for _, b := range []*builder{shipped, faulty} {
		b.once.Do(func() { b.err = errors.New("the built programs have been deleted") })
		if b.dir != "" {
			os.RemoveAll(b.dir)
		}
	}
}

// Find returns the path of a program that is not part of dengine. It also looks in /usr/sbin, which may be missing in
// PATH.
func Find(program string) (string, error) {
	for _, name := range []string{program, "/usr/sbin/" + program} {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s is not installed: run .ci/install as root", program)
}

// Version returns the first line that a program prints when it runs with args, on either output. The exit code does not
// matter: wrk prints its version and fails. The error is not nil if the program is not installed or prints nothing.
func Version(program string, args ...string) (string, error) {
	path, err := Find(program)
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

// Foreign runs any program in dir until the test ends. Its environment is QuietEnv and env, whose elements are
// NAME=value.
func Foreign(t T, dir, path string, args []string, env ...string) *Process {
	t.Helper()
	p := &Process{Name: filepath.Base(path), t: t, path: path, args: args, dir: dir, env: append(QuietEnv(dir), env...)}
	p.Start()
	t.Cleanup(func() {
		p.end(syscall.SIGTERM) // nginx also ends its workers on SIGTERM
		p.showLog()
	})
	return p
}

// AwaitPort waits until a program listens on an address.
func AwaitPort(t T, what, addr string) {
	t.Helper()
	Eventually(t, what+" to listen on "+addr, func() error {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}
