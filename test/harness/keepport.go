package harness

import (
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// An inheritedSocket is a listening socket that stays open across process restarts.
type inheritedSocket struct {
	socket *os.File
	env    []string // describes the socket to the process; see sd_listen_fds(3)
}

// KeepPort holds the balancer's listening socket open across restarts, as systemd does, so that new
// connections are queued instead of refused. It must be called before Start.
func (p *Process) KeepPort() {
	p.t.Helper()
	ln, err := net.Listen("tcp", p.HTTP)
	if err != nil {
		p.t.Fatal(err)
	}
	defer ln.Close()
	socket, err := ln.(*net.TCPListener).File()
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { socket.Close() })

	path := filepath.Join(p.t.TempDir(), "notify")
	notifications, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { notifications.Close() })
	go func() { _, _ = io.Copy(io.Discard, notifications) }() // drain the socket, or the sender would block

	p.socket = &inheritedSocket{socket, []string{
		"NOTIFY_SOCKET=" + path,
		"LISTEN_FDS=1",
		"LISTEN_FDNAMES=" + strings.ReplaceAll(p.HTTP, ":", "/"),
	}}
}

// command returns a command that passes the socket to a program. It uses a shell to set LISTEN_PID,
// since the shell's PID is preserved across exec.
func (s *inheritedSocket) command(path string, args, env []string) *exec.Cmd {
	cmd := exec.Command("/bin/sh", append([]string{"-c", `LISTEN_PID=$$ exec "$0" "$@"`, path}, args...)...)
	cmd.Env = env
	cmd.Env = append(cmd.Environ(), s.env...)
	cmd.ExtraFiles = []*os.File{s.socket}
	return cmd
}
