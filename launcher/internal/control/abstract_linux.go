package control

import (
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/dengine/dengine/internal/files/sockdir"
	"golang.org/x/sys/unix"
)

// Abstract addresses belong to the network namespace rather than the file system; see unix(7). They
// have no permissions, so anyone can listen on one or connect to it, and each end has to check who
// is at the other.

// addresses returns the addresses of a socket.
func addresses(socket string) []string { return []string{"@" + socket, socket} }

// globAbstract returns the paths that match pattern and have an abstract address. It may return
// duplicates.
//
// We don't use procfs here, because it rejects the whole table if the name of anyone's socket
// contains a newline.
func globAbstract(pattern string) []string {
	table, _ := os.ReadFile("/proc/net/unix") // without /proc, sockets can still be found as files

	var paths []string
	for line := range strings.Lines(string(table)) {
		_, path, _ := strings.Cut(strings.TrimSpace(line), " @")
		if ok, _ := filepath.Match(pattern, path); ok {
			paths = append(paths, path)
		}
	}
	return paths
}

// isTrustedServer reports whether conn leads to one of the current user's processes. Root also
// trusts the user whose directory socket is in.
func isTrustedServer(conn net.Conn, socket string) bool {
	uid := peerUID(conn)
	return uid == os.Getuid() || (os.Getuid() == 0 && filepath.Dir(socket) == sockdir.Path(uid))
}

// listenAbstract adds a listener on the socket's abstract address.
func (s *Socket) listenAbstract() error {
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: "@" + s.path})
	if err != nil {
		return err
	}
	s.listeners = append(s.listeners, privateListener{ln})
	return nil
}

// A privateListener only accepts connections from the current user and root.
type privateListener struct{ *net.UnixListener }

func (l privateListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.UnixListener.Accept()
		if err != nil {
			return nil, err
		}
		if uid := peerUID(conn); uid == os.Getuid() || uid == 0 {
			return conn, nil
		}
		conn.Close()
	}
}

// Close shuts the socket down before closing it. Otherwise, it would keep accepting connections
// while a child process holds a copy of its descriptor between fork and exec.
func (l privateListener) Close() error {
	if raw, err := l.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_RDWR) })
	}
	return l.UnixListener.Close()
}

// peerUID returns the ID of the user at the other end of a Unix connection, or -1 if it is unknown.
func peerUID(conn net.Conn) int {
	uid := -1
	raw, err := conn.(*net.UnixConn).SyscallConn()
	if err != nil {
		return uid
	}

	_ = raw.Control(func(fd uintptr) {
		if cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			uid = int(cred.Uid)
		}
	})
	return uid
}
