package program

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Sockets manages listening sockets that stay open across a systemd restart, so that connections
// arriving in the meantime are queued rather than refused. The unit's FileDescriptorStoreMax must
// be at least the number of sockets.
//
// Call Keep only during a graceful shutdown, since a process that crashes may never come back.
// There is no way to tell whether systemd is restarting the service or just stopping it. In the
// latter case, any queued connections are closed when the process exits.
type Sockets struct {
	// Both maps are keyed by the socket's name in systemd's file descriptor store.
	inherited map[string]*os.File // left by the previous process and not yet claimed by Listen
	listeners map[string]net.Listener
}

// listenFDsStart is the first file descriptor passed by systemd; see sd_listen_fds(3).
const listenFDsStart = 3

// InheritSockets takes over the sockets kept by the previous process and removes them from
// systemd's store. Call it before anything else that can fail. That way, a failed start closes the
// sockets and connections are refused.
func InheritSockets() (*Sockets, error) {
	s := &Sockets{inherited: make(map[string]*os.File), listeners: make(map[string]net.Listener)}
	names := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":")
	if os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) || os.Getenv("LISTEN_FDS") != strconv.Itoa(len(names)) {
		return s, nil
	}

	for i, name := range names {
		s.inherited[name] = os.NewFile(uintptr(listenFDsStart+i), name)
		if err := notify(os.Getenv("NOTIFY_SOCKET"), "FDSTOREREMOVE=1\nFDNAME="+name); err != nil {
			return nil, fmt.Errorf("reclaim socket %s from systemd: %w", name, err)
		}
	}
	return s, nil
}

// storeName returns the name under which addr's socket is stored. systemd does not allow colons in
// names.
func storeName(addr string) string { return strings.ReplaceAll(addr, ":", "/") }

// CloseExcept closes all inherited sockets other than those for addrs. Call it before Listen, in
// case a new address uses the same port as an old one.
func (s *Sockets) CloseExcept(addrs ...string) {
	for name, file := range s.inherited {
		if !slices.ContainsFunc(addrs, func(addr string) bool { return storeName(addr) == name }) {
			_ = file.Close() // nothing to flush
			delete(s.inherited, name)
		}
	}
}

// Listen listens on a TCP address, reusing the inherited socket for that address if there is one.
func (s *Sockets) Listen(addr string) (ln net.Listener, err error) {
	name := storeName(addr)
	if file := s.inherited[name]; file != nil {
		defer file.Close()
		delete(s.inherited, name)
		ln, err = net.FileListener(file) // duplicates the file descriptor
	} else {
		ln, err = net.Listen("tcp", addr)
	}
	if err != nil {
		return nil, err
	}

	s.listeners[name] = ln
	return ln, nil
}

// Keep hands the sockets to systemd so that the next process can inherit them. The listeners must
// still be open. It returns false if the process is not running under systemd or an error occurs.
func (s *Sockets) Keep() (kept bool, err error) {
	notifySocket := os.Getenv("NOTIFY_SOCKET")
	if notifySocket == "" {
		return false, nil
	}
	for name, ln := range s.listeners {
		err = errors.Join(err, store(notifySocket, name, ln))
	}
	return err == nil, err
}

// store adds ln's socket to systemd's file descriptor store.
func store(notifySocket, name string, ln net.Listener) error {
	raw, err := ln.(syscall.Conn).SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	err = raw.Control(func(fd uintptr) {
		sendErr = notify(notifySocket, "FDSTORE=1\nFDNAME="+name, int(fd))
	})
	return cmp.Or(err, sendErr)
}
