package sock

import (
	"cmp"
	"io"
	"net"
	"sync"

	"golang.org/x/sys/unix"
)

// minSplice is the size from which a piece of a stream costs less to move through a pipe than to copy.
const minSplice = 32 << 10

// A copyBuffer holds data between a read and its write.
type copyBuffer [2 * minSplice]byte

var copyBuffers = sync.Pool{New: func() any { return new(copyBuffer) }}

// Copy copies from src to dst until src ends or either fails, and returns the number of bytes written.
// Both errors are nil at the end of the stream.
//
// Copy calls inspect with each piece before writing it, and inspect must not retain the piece. Pieces of
// 32 KiB or more may stay in the kernel, in which case inspect gets nil.
//
// It borrows a buffer or a pipe only while there is data, so an idle connection holds neither. io.Copy
// would keep a pipe all along, and use it for small messages too, which takes half as much CPU time again.
func Copy(dst, src *net.TCPConn, inspect func([]byte)) (written int64, readErr, writeErr error) {
	in, _ := src.SyscallConn() // fails only for a nil connection
	out, _ := dst.SyscallConn()
	c := new(copier)
	defer c.release()

	receive, send := c.receive, c.send // each method value is an allocation
	for {
		if err := in.Read(receive); err != nil || c.err == io.EOF {
			return c.written, err, nil
		}
		if c.err != nil {
			return c.written, c.err, nil
		}

		inspect(c.unsent)
		if err := out.Write(send); err != nil || c.err != nil {
			return c.written, nil, cmp.Or(err, c.err)
		}
	}
}

// A copier holds the state of a Copy. Its receive and send methods are callbacks for syscall.RawConn.
type copier struct {
	buf     *copyBuffer // nil while waiting for data
	unsent  []byte      // part of buf
	pipe    *pipe       // if not nil, it holds the current piece instead of buf
	isBulk  bool        // the last piece was large, so the next one probably is too
	written int64
	err     error // from the last system call
}

func (c *copier) receive(fd uintptr) (done bool) {
	c.unsent = nil
	if c.isBulk && c.splice(fd) {
		return true
	}

	var n int
	n, c.err = Receive(fd, c.buffer())
	if c.err == unix.EAGAIN {
		c.release()
		return false
	}
	c.unsent, c.isBulk = c.buf[:n], n >= minSplice
	return true
}

// splice receives a piece through a pipe. It returns false if it has neither data nor an error. Only an
// ordinary read can tell why, because splice(2) also stops at urgent data.
func (c *copier) splice(fd uintptr) bool {
	p := borrowPipe()
	if p == nil {
		return false
	}
	if c.err = p.fill(fd); p.size >= minSplice {
		c.pipe = p
		return true
	}

	defer p.giveBack()
	if p.size == 0 {
		return c.err != nil
	}
	c.isBulk = false
	c.unsent, c.err = p.empty(c.buffer())
	return true
}

func (c *copier) send(fd uintptr) (done bool) {
	var n int
	for c.err = nil; len(c.unsent) > 0 && c.err == nil; {
		n, c.err = Send(fd, c.unsent)
		c.unsent = c.unsent[n:]
		c.written += int64(n)
	}

	for c.pipe != nil && c.err == nil {
		n, c.err = c.pipe.drain(fd)
		c.written += int64(n)
		if c.pipe.size == 0 {
			c.release()
		}
	}
	return c.err != unix.EAGAIN
}

func (c *copier) buffer() []byte {
	if c.buf == nil {
		c.buf = copyBuffers.Get().(*copyBuffer)
	}
	return c.buf[:]
}

func (c *copier) release() {
	if c.buf != nil {
		copyBuffers.Put(c.buf)
		c.buf, c.unsent = nil, nil
	}
	if c.pipe != nil {
		c.pipe.giveBack()
		c.pipe = nil
	}
}
