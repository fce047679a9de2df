package pool

import (
	"bufio"
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// spareReaders holds the read buffers of connections that are waiting in Await.
var spareReaders sync.Pool

// newReader returns an empty reader for c with a buffer of the given size.
func newReader(c *Conn, size int) *bufio.Reader {
	r, _ := spareReaders.Get().(*bufio.Reader)
	if r == nil || r.Size() != size {
		return bufio.NewReaderSize(c, size)
	}
	r.Reset(c)
	return r
}

// Await blocks until c.Reader has data, and otherwise returns the error that a read would. The connection
// holds no buffer in the meantime, since a stream can be quiet for hours. If the wait itself fails,
// c.Reader is unusable until another one succeeds. c.Supervisor must be nil.
func (c *Conn) Await(deadline time.Time) error {
	if c.Reader.Buffered() > 0 {
		return nil
	}
	if err := c.SetReadDeadline(deadline); err != nil {
		return err
	}

	var readErr error
	err := c.Conn.Await(func() bool {
		c.takeBuffer()
		_, readErr = c.Reader.Peek(1)
		if !errors.Is(readErr, unix.EAGAIN) {
			return true
		}
		c.lendBuffer()
		return false
	})
	if err != nil {
		return err
	}
	return readErr
}

// lendBuffer moves the buffer to spareReaders. c.Reader keeps its address, since a body's decoder holds it.
func (c *Conn) lendBuffer() {
	lent := new(*c.Reader)
	*c.Reader = bufio.Reader{}
	lent.Reset(nil)
	spareReaders.Put(lent)
}

// takeBuffer undoes lendBuffer, if necessary.
func (c *Conn) takeBuffer() {
	if c.Reader.Size() == 0 {
		*c.Reader = *newReader(c, c.bufferSize)
	}
}
