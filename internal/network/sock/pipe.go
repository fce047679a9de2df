package sock

import (
	"io"
	"sync"

	"golang.org/x/sys/unix"
)

const (
	// maxPipes keeps the pipes within the file descriptors that a process sets aside for other things than
	// connections. A pipe is only in use for longer than a moment if its reader is slow.
	maxPipes = 8

	// pipeSize is the most that a pipe holds. As with maxSend, it limits how long a system call takes.
	pipeSize = 512 << 10
)

// A pipe moves data from one socket to another without copying it out of the kernel.
type pipe struct {
	r, w int
	size int // bytes in the pipe
}

// pipes keeps the pipes that are not in use. All of those are empty.
var pipes struct {
	sync.Mutex
	idle []*pipe
	open int
}

// borrowPipe returns an empty pipe, or nil if none is available.
func borrowPipe() (p *pipe) {
	pipes.Lock()
	defer pipes.Unlock()

	if last := len(pipes.idle) - 1; last >= 0 {
		p, pipes.idle = pipes.idle[last], pipes.idle[:last]
		return p
	}
	if pipes.open == maxPipes {
		return nil
	}
	if p = openPipe(); p != nil {
		pipes.open++
	}
	return p
}

// giveBack ends the use of p. If data is left in it, p is closed, or the next connection would receive that data.
func (p *pipe) giveBack() {
	pipes.Lock()
	defer pipes.Unlock()

	if p.size == 0 {
		pipes.idle = append(pipes.idle, p)
		return
	}
	_, _ = unix.Close(p.r), unix.Close(p.w)
	pipes.open--
}

// fill moves whatever has arrived on a socket into p, which must be empty. It returns an error only if the
// connection has failed.
func (p *pipe) fill(socket uintptr) (err error) {
	p.size, err = splice(p.w, int(socket), pipeSize)
	raceAcquire()
	switch err {
	case unix.EAGAIN, unix.EINVAL, unix.ENOSYS, unix.EPERM: // a sandbox may not allow the call
		return nil
	}
	return err
}

// drain moves as much from p to a socket as it accepts. It returns EAGAIN if the socket's buffer is full.
func (p *pipe) drain(socket uintptr) (int, error) {
	raceRelease()
	n, err := splice(int(socket), p.r, p.size)
	if n == 0 && err == nil {
		return 0, io.ErrShortWrite
	}
	p.size -= n
	return n, err
}

// empty moves p's data into buf, which must be large enough, and returns it.
func (p *pipe) empty(buf []byte) ([]byte, error) {
	n, err := unix.Read(p.r, buf)
	if err != nil {
		return nil, err
	}
	if p.size -= n; p.size > 0 {
		return nil, io.ErrShortBuffer
	}
	return buf[:n], nil
}
