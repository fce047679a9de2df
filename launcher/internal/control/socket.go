// Package control sends commands to a running dengine-up. It uses HTTP over a Unix socket that only
// the owner can open.
//
//	GET  /status                       returns a report.Status as JSON
//	POST /processes/{name}/{action}    returns {"message":"..."} once the action has taken effect; see Client.Send
//
// Errors have the form {"error":"<code>","message":"<explanation for the user>"}.
//
// The socket always lives in /tmp/dengine-UID. The environment is ignored because commands may come
// from a different session, such as ssh, cron or sudo. The socket is named
// DEVICE-INODE.OFFSET-NETWORK.PID, after the data directory's device and inode, the port offset,
// the network namespace and dengine-up's PID. It can therefore be found from any path to the data
// directory, even after a move, but not from a copy.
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

// portsKey returns the OFFSET-NETWORK part of a socket's name.
func portsKey(offset int) string {
	namespace, _ := os.Readlink("/proc/self/ns/net") // Linux only
	return fmt.Sprintf("%d-%s", offset, strings.Trim(namespace, "net:[]"))
}

// parsePID extracts the owner's PID from a socket's name.
func parsePID(socket string) int {
	pid, _ := strconv.Atoi(strings.TrimPrefix(filepath.Ext(socket), "."))
	return pid
}

// FindAll returns the sockets of all of the user's running clusters.
func FindAll() []string {
	return liveSockets(os.Getuid(), "*.*.*") // excludes node sockets, whose names have only one dot
}

// FindByOffset returns the socket of the user's cluster at a port offset, if one is running in this
// network namespace.
func FindByOffset(offset int) []string {
	return liveSockets(os.Getuid(), "*."+portsKey(offset)+".*")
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
		found = append(found, liveSockets(uid, sockdir.Key(info)+".*")...)
	}
	return found
}

// HasOffset reports whether the cluster that owns socket uses the given port offset.
func HasOffset(socket string, offset int) bool {
	return strings.Contains(filepath.Base(socket), fmt.Sprintf(".%d-", offset))
}

// liveSockets returns the user's sockets that match pattern and are accepting connections. It also
// deletes stale sockets left by killed processes.
func liveSockets(uid int, pattern string) []string {
	if sockdir.CheckPrivate(sockdir.Path(uid), uid) != nil {
		return nil // another user could have planted sockets there
	}

	paths, _ := filepath.Glob(filepath.Join(sockdir.Path(uid), pattern)) // fails only for a malformed pattern
	return slices.DeleteFunc(paths, func(path string) bool {
		if isListening(path) {
			return false
		}
		if errors.Is(syscall.Kill(parsePID(path), 0), syscall.ESRCH) {
			_ = os.Remove(path)
		}
		return true
	})
}

func isListening(socket string) bool {
	c, err := net.Dial("unix", socket)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// A Socket is a cluster's control socket.
type Socket struct {
	Listener net.Listener
	Path     string
	link     string // optional symlink to the socket
}

// Listen creates the control socket for the given data directory and port offset. If link is not
// empty, it also creates a symlink to the socket at that path. It returns filelock.ErrLocked if
// another of the user's clusters is already using the offset or the link.
func Listen(dataDir string, portOffset int, link string) (*Socket, error) {
	info, err := os.Stat(dataDir)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	uid := os.Getuid()
	ports := portsKey(portOffset)

	// Hold the lock until we are listening, so that two clusters cannot claim the same ports.
	unlock, err := lockDir(sockdir.Path(uid))
	if err != nil {
		return nil, err
	}
	defer unlock()
	if len(FindByOffset(portOffset)) > 0 {
		return nil, fmt.Errorf("the ports are %w", filelock.ErrLocked)
	}

	s := &Socket{Path: fmt.Sprintf("%s/%s.%s.%d", sockdir.Path(uid), sockdir.Key(info), ports, os.Getpid()), link: link}
	_ = os.Remove(s.Path) // in a container, a killed process may have had the same PID
	l, err := net.Listen("unix", s.Path)
	if err != nil {
		return nil, fmt.Errorf("open the control socket: %w", err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false) // unlinked by Remove instead
	s.Listener = l

	if err := errors.Join(os.Chmod(s.Path, 0o600), s.createLink()); err != nil {
		s.Remove()
		return nil, err
	}
	return s, nil
}

// lockDir locks a private directory, creating it if necessary. It blocks until the lock is
// available.
func lockDir(path string) (unlock func() error, err error) {
	if err := sockdir.Make(path); err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	err = filelock.Wait(dir)
	return func() error { return filelock.Close(dir) }, err
}

// createLink creates the symlink. It replaces a stale link or socket, but never any other kind of
// file.
func (s *Socket) createLink() error {
	if s.link == "" {
		return nil
	}
	if isListening(resolve(s.link)) {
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

// resolve returns the target of a symlink. Any other path is returned unchanged.
func resolve(link string) string {
	if target, err := os.Readlink(link); err == nil {
		return target
	}
	return link
}

// Remove closes the socket and deletes it, along with its symlink.
func (s *Socket) Remove() {
	_ = s.Listener.Close()
	if resolve(s.link) == s.Path {
		_ = os.Remove(s.link)
	}
	_ = os.Remove(s.Path)
}
