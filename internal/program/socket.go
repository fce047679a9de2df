package program

import (
	"cmp"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// Socket is a listening socket that stays open while systemd restarts the program. Connections that
// arrive during the restart wait, instead of being refused. The unit needs
// FileDescriptorStoreMax=1.
//
// Only a program that stops in the normal way calls Keep, since a program that has crashed may not
// start again. A program cannot know whether systemd restarts it or only stops it. If systemd only
// stops it, connections that arrive during the shutdown are closed at its end.
type Socket struct {
	inherited     *os.File // from the previous run of the program; nil if there is none
	inheritedName string
	ln            net.Listener
	name          string // names the socket in systemd's file descriptor store
}

// firstFile is the number of the first file descriptor that systemd passes to a program, see
// sd_listen_fds(3).
const firstFile = 3

// InheritSocket returns the socket that the previous run of the program has kept. Call it before
// anything that can fail: if the program cannot start, the socket must be closed, so that
// connections are refused.
func InheritSocket() (*Socket, error) {
	if os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) || os.Getenv("LISTEN_FDS") != "1" {
		return &Socket{}, nil
	}
	name := os.Getenv("LISTEN_FDNAMES")
	s := &Socket{inherited: os.NewFile(firstFile, "port"), inheritedName: name}
	return s, send(os.Getenv("NOTIFY_SOCKET"), "FDSTOREREMOVE=1\nFDNAME="+name)
}

// Listen listens on a TCP address. It uses the inherited socket if that has the same address.
func (s *Socket) Listen(addr string) (ln net.Listener, err error) {
	s.name = strings.ReplaceAll(addr, ":", "/") // systemd allows no colon in a name
	if s.inheritedName == s.name {
		s.ln, err = net.FileListener(s.inherited) // copies the file descriptor
	}
	_ = s.inherited.Close() // before listening, since the new address may have the same port
	if s.ln == nil && err == nil {
		s.ln, err = net.Listen("tcp", addr)
	}
	return s.ln, err
}

// Keep passes the socket to systemd, which gives it to the next run of the program. The listener
// must still be open.
func (s *Socket) Keep() error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	raw, err := s.ln.(syscall.Conn).SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	err = raw.Control(func(fd uintptr) {
		sendErr = send(socket, "FDSTORE=1\nFDNAME="+s.name, int(fd))
	})
	return cmp.Or(err, sendErr)
}
