// Package control carries commands to a running dengine-up: HTTP over a Unix socket that only its
// user can open.
//
//	GET  /status                       report.Status as JSON
//	POST /processes/{name}/{action}    {"message":"<what was done>"}, once the effect is there; see Client.Send
//
// Every error is {"error":"<code>","message":"<what a person can do>"}.
//
// The socket is in /tmp/dengine-UID, whatever the environment says, because a command may come from
// a different session from the cluster: from ssh, cron or sudo. The name of the socket is
// DEVICE-INODE.OFFSET-NETWORK.PID: the device and the inode of the data directory, the port offset,
// the network namespace, and the process id of dengine-up. So every path to the data directory
// leads to the socket, also after the directory was moved. A copy of the directory does not.
package control

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/dengine/dengine/internal/files/filelock"
	"github.com/dengine/dengine/internal/files/sockdir"
)

func portsName(offset int) string {
	namespace, _ := os.Readlink("/proc/self/ns/net") // exists on Linux only
	return fmt.Sprintf("%d-%s", offset, strings.Trim(namespace, "net:[]"))
}

// pid returns the process id of the dengine-up that has opened a socket.
func pid(socket string) int {
	pid, _ := strconv.Atoi(strings.TrimPrefix(filepath.Ext(socket), "."))
	return pid
}

// FindAll returns the sockets of all of the user's running clusters.
func FindAll() []string {
	return running(os.Getuid(), "*.*.*") // excludes node sockets, whose names have only one dot
}

// FindByOffset returns the socket of the user's cluster at a port offset, if one is running in this
// network namespace.
func FindByOffset(offset int) []string {
	return running(os.Getuid(), "*."+portsName(offset)+".*")
}

// FindByDir returns the socket of the cluster in dataDir, if one is running. Root can also find
// other users' clusters.
func FindByDir(dataDir string) []string {
	info, err := os.Stat(dataDir)
	if err != nil {
		return nil
	}

	var found []string
	for _, uid := range sockdir.Users(info) {
		found = append(found, running(uid, sockdir.Key(info)+".*")...)
	}
	return found
}

// HasOffset reports whether the cluster that owns socket uses the given port offset.
func HasOffset(socket string, offset int) bool {
	return strings.Contains(filepath.Base(socket), fmt.Sprintf(".%d-", offset))
}

// running returns a user's sockets that match the pattern and accept connections. It removes the
// sockets of killed processes.
func running(uid int, pattern string) []string {
	if sockdir.CheckPrivate(sockdir.Path(uid), uid) != nil {
		return nil // another user may have put sockets there
	}
	paths, _ := filepath.Glob(filepath.Join(sockdir.Path(uid), pattern)) // fails only for a malformed pattern
	return slices.DeleteFunc(paths, func(path string) bool {
		if accepts(path) {
			return false
		}
		if errors.Is(syscall.Kill(pid(path), 0), syscall.ESRCH) {
			_ = os.Remove(path)
		}
		return true
	})
}

func accepts(socket string) bool {
	c, err := net.Dial("unix", socket)
	if err == nil {
		c.Close()
	}
	return err == nil
}

// Socket is the control socket of a cluster.
type Socket struct {
	Listener net.Listener
	Path     string
	link     string // symbolic link to the socket; empty: none
}

// Listen opens the socket of the cluster with this data directory and port offset. Unless link is
// empty, it becomes a symbolic link to the socket. If another cluster of this user has the port
// offset or the link, the error is filelock.ErrLocked.
func Listen(dataDir string, portOffset int, link string) (*Socket, error) {
	info, err := os.Stat(dataDir)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	uid := os.Getuid()
	ports := portsName(portOffset)
	unlock, err := lockDir(sockdir.Path(uid))
	if err != nil {
		return nil, err
	}
	defer unlock() // until then, no other cluster of this user can start
	if len(FindByOffset(portOffset)) > 0 {
		return nil, fmt.Errorf("the ports are %w", filelock.ErrLocked)
	}
	s := &Socket{Path: fmt.Sprintf("%s/%s.%s.%d", sockdir.Path(uid), sockdir.Key(info), ports, os.Getpid()), link: link}
	_ = os.Remove(s.Path) // in a container, a killed process may have had the same process id
	l, err := net.Listen("unix", s.Path)
	if err != nil {
		return nil, fmt.Errorf("open the control socket: %w", err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false) // Remove does it
	s.Listener = l
	if err := errors.Join(os.Chmod(s.Path, 0o600), s.makeLink()); err != nil {
		s.Remove()
		return nil, err
	}
	return s, nil
}

// lockDir makes a private directory if necessary, and waits until no other process holds its lock.
func lockDir(path string) (unlock func() error, err error) {
	if err := sockdir.Make(path); err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	if err == nil {
		err = filelock.Wait(dir)
	}
	return func() error { return filelock.Close(dir) }, err
}

// makeLink replaces a link or a socket that an earlier run has left, but no other file.
func (s *Socket) makeLink() error {
	if s.link == "" {
		return nil
	}
	if accepts(resolve(s.link)) {
		return fmt.Errorf("--socket %s is %w", s.link, filelock.ErrLocked)
	}
	dir := filepath.Dir(s.link)
	if err := sockdir.Make(dir); err != nil {
		return fmt.Errorf("--socket %s: %w", s.link, err)
	}
	if info, err := os.Lstat(s.link); err == nil && info.Mode()&(os.ModeSymlink|os.ModeSocket) != 0 {
		_ = os.Remove(s.link)
	}
	if err := os.Symlink(s.Path, s.link); err != nil {
		return fmt.Errorf("--socket %s: %w", s.link, errors.Unwrap(err))
	}
	return nil
}

// resolve returns the socket that a link leads to, or the path itself if it is no link.
func resolve(link string) string {
	if target, err := os.Readlink(link); err == nil {
		return target
	}
	return link
}

// Remove closes the socket, and removes it and its link.
func (s *Socket) Remove() {
	_ = s.Listener.Close()
	if resolve(s.link) == s.Path {
		_ = os.Remove(s.link)
	}
	_ = os.Remove(s.Path)
}
