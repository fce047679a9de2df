package harness

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// KillHost ends the program as the death of its host does: no connection is closed or refused, and
// packets to the program get no response. The next Start resets the connections, as a host does that
// has booted again.
//
// KillHost needs no privileges. It keeps copies of the program's TCP sockets open, and makes them drop
// all packets of IPv4. Unlike a dead host, such a socket repeats data that was not yet acknowledged.
func (p *Process) KillHost() {
	p.t.Helper()
	p.t.Cleanup(p.resetSockets)
	p.Signal(syscall.SIGSTOP) // so that the program opens no more sockets
	err := p.silenceSockets()
	p.Kill()
	if err != nil {
		p.t.Fatalf("silence the sockets of %s: %v", p.Name, err)
	}
}

// resetSockets closes the sockets that KillHost has kept.
func (p *Process) resetSockets() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, fd := range p.silenced {
		unix.Close(fd)
	}
	p.silenced = nil
}
