package upstream

import "io"

// A batch is data on its way through a stream or tunnel. It has a pooled buffer only if it is not empty, so
// that waiting costs no memory.
type batch struct {
	buf *copyBuffer
	n   int
}

// bulkBytes is the size of a read after which more data has probably arrived.
const bulkBytes = 8 << 10

// readBatch reads what has arrived from r, which must not block. The error can be EAGAIN, even with data.
func readBatch(r io.Reader) (batch, error) {
	buf := copyBufferPool.Get().(*copyBuffer)
	n, err := r.Read(buf[:])
	for last := n; last >= bulkBytes && n < len(buf)/2 && err == nil; n += last {
		last, err = r.Read(buf[n:])
	}

	if n == 0 {
		copyBufferPool.Put(buf)
		return batch{}, err
	}
	return batch{buf, n}, err
}

// writeTo writes the data, which must not be used again.
func (b batch) writeTo(w io.Writer) error {
	if b.n == 0 {
		return nil
	}
	_, err := w.Write(b.buf[:b.n])
	copyBufferPool.Put(b.buf)
	return err
}
