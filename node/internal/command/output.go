package command

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/internal/program/terminal"
	"golang.org/x/sys/unix"
)

// An output is the destination given by a flag such as --out. It is either a regular file, which is
// replaced atomically, or a stream, which is written in place.
type output struct {
	path   string    // the regular file, if stream is nil
	stream io.Writer // stdout, another inherited descriptor, a pipe or a device
	opened *os.File  // the stream, if we have to close it
}

// openOutput returns the output for path, following symlinks. An empty path or "-" means stdout.
func openOutput(path string, stdout io.Writer) (output, error) {
	if path == "" || path == stdioName {
		return output{stream: stdout}, nil
	}

	if info, err := os.Stat(path); err == nil {
		// A file that the shell has opened for us must be written through that descriptor. If we
		// replaced it, rclone would upload the shell's empty file over ours when we exit.
		if os.SameFile(info, statWriter(stdout)) {
			return output{stream: stdout}, nil
		}
		if fd, ok := descriptorNamed(path); ok {
			return duplicate(fd, path)
		}

		if !info.Mode().IsRegular() {
			f, err := os.OpenFile(path, os.O_WRONLY, 0)
			return output{stream: f, opened: f}, err
		}
		path, err = filepath.EvalSymlinks(path)
		if err != nil {
			return output{}, err
		}
	}

	if isDataDir(filepath.Dir(path)) {
		return output{}, fmt.Errorf("%s is in a node's data directory, where it could overwrite the node's files and would be lost along with them; choose another location",
			path)
	}
	return output{path: path}, nil
}

var descriptorPath = regexp.MustCompile(`^/(?:dev|proc/self)/fd/(\d+)$`)

// descriptorNamed returns the file descriptor that a path such as /dev/fd/3 refers to.
func descriptorNamed(path string) (fd int, ok bool) {
	if path == "/dev/stderr" {
		return unix.Stderr, true
	}
	match := descriptorPath.FindStringSubmatch(path)
	if match == nil {
		return 0, false
	}
	fd, err := strconv.Atoi(match[1])
	return fd, err == nil
}

// duplicate returns an output that writes to fd, and leaves fd open when it is closed.
func duplicate(fd int, name string) (output, error) {
	fd, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return output{}, fmt.Errorf("open %s: %w", name, err)
	}
	f := os.NewFile(uintptr(fd), name)
	return output{stream: f, opened: f}, nil
}

// statWriter describes the file or pipe that w writes to. It returns nil if there is none.
func statWriter(w io.Writer) (info os.FileInfo) {
	if f, ok := w.(*os.File); ok {
		info, _ = f.Stat()
	}
	return info
}

// writesTo reports whether o is a stream that shares its destination with w.
func (o output) writesTo(w io.Writer) bool {
	return o.stream == w || os.SameFile(statWriter(o.stream), statWriter(w))
}

func (o output) isTerminal() bool { return terminal.Is(o.stream) }

// hasContents reports whether o is a stream into a regular file that already contains something.
func (o output) hasContents() bool {
	info := statWriter(o.stream)
	return info != nil && info.Mode().IsRegular() && info.Size() > 0
}

// write calls fill to write the contents, and syncs them if they go to a disk.
func (o output) write(fill func(io.Writer) error) error {
	if o.stream == nil {
		return durable.Write(o.path, 0o600, func(f *os.File) error { return fill(f) })
	}
	if err := fill(o.stream); err != nil {
		return err
	}

	f, ok := o.stream.(*os.File)
	if !ok {
		return nil
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if kind := info.Mode().Type(); kind != 0 && kind != os.ModeDevice {
		return nil
	}
	if err := f.Sync(); err != nil {
		return err
	}
	return durable.CheckClose(f)
}

func (o output) close() error {
	if o.opened == nil {
		return nil
	}
	return o.opened.Close()
}

// writeFile opens, writes and closes the output for path. It reports whether that is stdout.
func writeFile(path string, stdout io.Writer, fill func(io.Writer) error) (usedStdout bool, err error) {
	out, err := openOutput(path, stdout)
	if err != nil {
		return false, err
	}
	usedStdout = out.writesTo(stdout)
	return usedStdout, errors.Join(out.write(fill), out.close())
}
