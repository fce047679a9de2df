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

// Sockets are listening sockets that stay open while systemd restarts the program. Connections that
// arrive during the restart wait, instead of being refused. FileDescriptorStoreMax in the unit must
// be at least the number of sockets.
//
// Only a program that shuts down gracefully calls Keep, since a program that has crashed may not
// start again. A program cannot know whether systemd restarts it or only stops it. If systemd only
// stops it, the connections that it has not accepted are closed when it exits.
type Sockets struct {
	// The keys are the names of the sockets in systemd's file descriptor store.
	inherited map[string]*os.File // from the previous run of the program, and not used yet
	listeners map[string]net.Listener
}

// firstFile is the number of the first file descriptor that systemd passes to a program, see
// sd_listen_fds(3).
const firstFile = 3

// InheritSockets returns the sockets that the previous run of the program has kept, and removes them
// from systemd's store. Call it before anything that can fail: if the program cannot start, the
// sockets must be closed, so that connections are refused.
func InheritSockets() (*Sockets, error) {
	s := &Sockets{inherited: make(map[string]*os.File), listeners: make(map[string]net.Listener)}
	names := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":")
	if os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) || os.Getenv("LISTEN_FDS") != strconv.Itoa(len(names)) {
		return s, nil
	}
	for i, name := range names {
		s.inherited[name] = os.NewFile(uintptr(firstFile+i), name)
		if err := send(os.Getenv("NOTIFY_SOCKET"), "FDSTOREREMOVE=1\nFDNAME="+name); err != nil {
			return nil, fmt.Errorf("reclaim socket %s from systemd: %w", name, err)
		}
	}
	return s, nil
}

// storeName returns the name of the socket for an address. systemd allows no colon in a name.
func storeName(addr string) string { return strings.ReplaceAll(addr, ":", "/") }

// CloseExcept closes the inherited sockets that have none of the addresses. Call it before Listen,
// because a new address may have the port of an old one.
func (s *Sockets) CloseExcept(addrs ...string) {
	for name, file := range s.inherited {
		if !slices.ContainsFunc(addrs, func(addr string) bool { return storeName(addr) == name }) {
			_ = file.Close() // nothing was written
			delete(s.inherited, name)
		}
	}
}

// Listen listens on a TCP address. It uses an inherited socket if that has the same address.
func (s *Sockets) Listen(addr string) (ln net.Listener, err error) {
	name := storeName(addr)
	if file := s.inherited[name]; file != nil {
		defer file.Close()
		delete(s.inherited, name)
		ln, err = net.FileListener(file) // copies the file descriptor
	} else {
		ln, err = net.Listen("tcp", addr)
	}
	if err != nil {
		return nil, err
	}
	s.listeners[name] = ln
	return ln, nil
}

// Keep passes the sockets to systemd, which gives them to the next run of the program. The listeners
// must still be open. isKept is false if systemd has not started the program, and after an error.
func (s *Sockets) Keep() (isKept bool, err error) {
	manager := os.Getenv("NOTIFY_SOCKET")
	if manager == "" {
		return false, nil
	}
	for name, ln := range s.listeners {
		err = errors.Join(err, store(manager, name, ln))
	}
	return err == nil, err
}

// store puts the socket of a listener into systemd's store.
func store(manager, name string, ln net.Listener) error {
	raw, err := ln.(syscall.Conn).SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	err = raw.Control(func(fd uintptr) {
		sendErr = send(manager, "FDSTORE=1\nFDNAME="+name, int(fd))
	})
	return cmp.Or(err, sendErr)
}
