package client

import (
	"io"
	"net"
	"sync"
	"syscall"
	"unsafe"
)

// An uploadBuffer holds a whole batch, or most documents.
type uploadBuffer [128 << 10]byte

var uploadBuffers = sync.Pool{New: func() any { return new(uploadBuffer) }}

// ReadFrom implements io.ReaderFrom, which net/http uses to send a large body. It makes fewer and larger
// writes than net.TCPConn would. The watchdog still sees a slow upload advance, through unackedBytes.
func (c *conn) ReadFrom(r io.Reader) (int64, error) {
	buf := uploadBuffers.Get().(*uploadBuffer)
	defer uploadBuffers.Put(buf)
	return io.CopyBuffer(struct{ io.Writer }{c.TCPConn}, r, buf[:])
}

// unackedBytes returns the number of bytes written to c that the peer has not yet acknowledged, or
// 0 if it cannot be determined.
func unackedBytes(c net.Conn) int {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}

	var n int32 // remains 0 on error
	_ = raw.Control(func(fd uintptr) {
		_, _, _ = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&n)))
	})
	return int(n)
}
