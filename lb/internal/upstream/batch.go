package upstream

import "io"

// A batch is data on its way through a stream or tunnel. It has a pooled buffer only if it is not empty, so
// that waiting costs no memory.
type batch struct {
	buf *copyBuffer
	n   int
}

// readBatch reads once from r.
func readBatch(r io.Reader) (batch, error) {
	buf := copyBufferPool.Get().(*copyBuffer)
	n, err := r.Read(buf[:])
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
