package harness

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// KillHost kills the process in a way that simulates a host failure: packets go unanswered, and
// connections are neither closed nor refused. The next call to Start resets the old connections, as
// a rebooted host would.
//
// It works by holding duplicates of the process's TCP sockets open and making them drop all IPv4
// packets, which does not require privileges. Unlike a real dead host, these sockets still
// retransmit unacknowledged data.
func (p *Process) KillHost() {
	p.t.Helper()
	p.t.Cleanup(p.resetSockets)
	p.Signal(syscall.SIGSTOP) // prevent it from opening more sockets
	err := p.blackholeSockets()
	p.Kill()
	if err != nil {
		p.t.Fatalf("making %s's sockets drop all packets: %v", p.Name, err)
	}
}

// resetSockets closes the sockets held open by KillHost.
func (p *Process) resetSockets() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, fd := range p.blackholed {
		unix.Close(fd)
	}
	p.blackholed = nil
}
