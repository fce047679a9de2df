package harness

import (
	"errors"
	"fmt"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// blackholeSockets waits for SIGSTOP to take effect, then duplicates the process's TCP sockets and
// makes them drop all incoming packets.
func (p *Process) blackholeSockets() error {
	pid := p.PID()
	var info unix.Siginfo
	if err := unix.Waitid(unix.P_PID, pid, &info, unix.WSTOPPED|unix.WNOWAIT, nil); err != nil {
		return fmt.Errorf("wait for process to stop: %w", err)
	}

	proc, err := procfs.NewProc(pid)
	if err != nil {
		return err
	}
	targetFDs, err := proc.FileDescriptors()
	if err != nil {
		return err
	}
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return fmt.Errorf("open the process: %w", err)
	}
	defer unix.Close(pidfd)

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, targetFD := range targetFDs {
		fd, err := unix.PidfdGetfd(pidfd, int(targetFD), 0)
		if err != nil {
			return fmt.Errorf("copy descriptor %d: %w", targetFD, err)
		}

		protocol, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL) // zero for non-sockets
		if protocol != unix.IPPROTO_TCP && protocol != unix.IPPROTO_MPTCP {
			unix.Close(fd)
			continue
		}

		p.blackholed = append(p.blackholed, fd)
		if protocol == unix.IPPROTO_MPTCP {
			err = p.replaceListener(fd)
		} else {
			err = blackhole(fd)
		}
		if err != nil {
			return fmt.Errorf("descriptor %d: %w", targetFD, err)
		}
	}
	return nil
}

// replaceListener replaces a Multipath TCP listener with a blackholed plain TCP one. Go's listeners
// use Multipath TCP by default, but it does not support the socket options that blackhole needs.
// p.mu must be held.
func (p *Process) replaceListener(old int) error {
	addr, err := unix.Getsockname(old)
	if err != nil {
		return err
	}

	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	p.blackholed = append(p.blackholed, fd)
	if err := errors.Join(blackhole(fd), unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)); err != nil {
		return err
	}

	if err := unix.Shutdown(old, unix.SHUT_RDWR); err != nil {
		return fmt.Errorf("stop listening: %w", err)
	}
	if err := unix.Bind(fd, addr); err != nil {
		return fmt.Errorf("bind: %w", err)
	}
	return unix.Listen(fd, 1)
}

// blackhole configures a TCP socket to drop all incoming packets, never time out, and send a reset
// when it is closed.
func blackhole(fd int) error {
	return errors.Join(
		dropPackets(fd),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 0),
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, 0),
		unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}),
	)
}
