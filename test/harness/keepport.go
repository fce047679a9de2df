package harness

import (
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// keptPort is a listening socket that stays open between the runs of a program.
type keptPort struct {
	socket *os.File
	env    []string // tells the program about the socket, see sd_listen_fds(3)
}

// KeepPort keeps the port of the balancer open between its runs, as systemd does during a restart: clients that connect meanwhile
// wait, and are not refused. Call it before Start.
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
	go func() { _, _ = io.Copy(io.Discard, notifications) }() // the program waits if nothing reads them
	p.port = &keptPort{socket, []string{"NOTIFY_SOCKET=" + path, "LISTEN_FDS=1", "LISTEN_FDNAMES=" + strings.ReplaceAll(p.HTTP, ":", "/")}}
}

// command returns a command that runs a program with the port. A shell sets LISTEN_PID, since it has the program's process id.
func (k *keptPort) command(path string, args, env []string) *exec.Cmd {
	cmd := exec.Command("/bin/sh", append([]string{"-c", `LISTEN_PID=$$ exec "$0" "$@"`, path}, args...)...)
	cmd.Env = env
	cmd.Env = append(cmd.Environ(), k.env...)
	cmd.ExtraFiles = []*os.File{k.socket}
	return cmd
}
