package httpserver

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/valyala/fasthttp"
)

// maxUncounted is the size up to which a body does not count for Limits.MemoryBytes.
const maxUncounted = 16 << 10

// firstBuffer is the memory with which Buffer begins. It is enough for most bodies.
type firstBuffer [4 << 10]byte

var firstBuffers = sync.Pool{New: func() any { return new(firstBuffer) }}

// bodyReader reads the body of a request from its connection, within the limits.
type bodyReader struct {
	exchange    *Exchange
	chunks      http1.ChunkReader
	total       int         // bytes that were read
	hasEnded    atomic.Bool // the whole body was read
	hasWaited   bool        // see isAbandoned
	bufferUntil time.Time   // set while BufferUntil runs
	buffer      *firstBuffer
}

// errBufferedEnough means that the time for BufferUntil is over.
var errBufferedEnough = errors.New("the rest of the body must be streamed")

// begin prepares b for the request of x.
func (b *bodyReader) begin(x *Exchange) {
	*b = bodyReader{exchange: x, chunks: http1.ChunkReader{From: (*bodySource)(x.conn)}}
	b.hasEnded.Store(!x.Head.HasBody())
}

// Read implements io.Reader. It returns io.EOF only if the whole body has arrived.
func (b *bodyReader) Read(p []byte) (int, error) {
	if b.hasEnded.Load() {
		return 0, io.EOF
	}
	x := b.exchange
	n, err := b.readFramed(p)
	b.total += n
	switch {
	case b.total > x.server.limits.Load().BodyBytes:
		err = fasthttp.ErrBodyTooLarge
	case err == nil:
		return n, nil
	case err == io.EOF && b.isAbandoned():
		n = 0 // a backend that gets the body as it arrives must not get all of it
		err = ErrClientLeft
	case err == io.EOF && x.conn.client.SetBusy(): // until now, the connection counted as idle
		b.hasEnded.Store(true)
		return n, io.EOF
	case err == io.EOF:
		n = 0
		err = errEvicted
	case errors.Is(err, os.ErrDeadlineExceeded) && !b.bufferUntil.IsZero() && time.Until(b.bufferUntil) <= 0:
		return n, errBufferedEnough
	}
	x.conn.isAborted.Store(true)
	return n, err
}

// readFramed reads the next part of the body.
func (b *bodyReader) readFramed(p []byte) (int, error) {
	x := b.exchange
	switch {
	case x.conn.isAborted.Load():
		return 0, os.ErrDeadlineExceeded
	case x.Head.Length == http1.Chunked:
		return b.chunks.Read(p)
	}
	left := x.Head.Length - b.total
	n, err := (*bodySource)(x.conn).Read(p[:min(len(p), left)])
	switch {
	case n == left:
		return n, io.EOF
	case err == io.EOF:
		return n, io.ErrUnexpectedEOF
	}
	return n, err
}

func (b *bodyReader) release() {
	if b.buffer != nil {
		firstBuffers.Put(b.buffer)
		b.buffer = nil
	}
}

// Stream returns the body as it arrives. After Buffer, it begins with what Buffer has read. Each
// pause of the client has the body timeout. ReadProblem returns the response to an error.
func (x *Exchange) Stream() io.Reader {
	if len(x.Body) == 0 {
		return &x.body
	}
	return io.MultiReader(bytes.NewReader(x.Body), &x.body)
}

// AbortBody makes the current read of Stream fail, and all later ones. The connection closes after
// the response. AbortBody has no effect on a body that has ended. Any goroutine may call it.
func (x *Exchange) AbortBody() {
	if !x.body.hasEnded.Load() {
		x.conn.isAborted.Store(true)
		x.conn.socket.AbortReads()
	}
}

// Buffer reads up to limit bytes of the body into x.Body, and reports whether that is the whole
// body. The memory counts for Limits.MemoryBytes as the body arrives. ReadProblem returns the
// response to an error.
func (x *Exchange) Buffer(limit int) (isWhole bool, err error) {
	if x.body.hasEnded.Load() || x.Head.Length > limit {
		return x.body.hasEnded.Load(), nil
	}
	maxSize := x.Head.Length
	if maxSize == http1.Chunked {
		maxSize = limit + 1 // one more byte shows that the body is too long
	}
	x.body.buffer = firstBuffers.Get().(*firstBuffer)
	x.Body = x.body.buffer[:0]
	for !x.body.hasEnded.Load() && len(x.Body) <= limit {
		if len(x.Body) == cap(x.Body) && len(x.Body) < maxSize {
			size := min(2*cap(x.Body), maxSize)
			if size > maxUncounted && !x.Reserve(size-x.reserved) {
				return false, ErrNoMemory
			}
			x.Body = append(make([]byte, 0, size), x.Body...)
		}
		free := x.Body[len(x.Body):min(cap(x.Body), maxSize)]
		n, err := x.body.Read(free)
		x.Body = x.Body[:len(x.Body)+n]
		if err != nil && err != io.EOF {
			return false, err
		}
	}
	return x.body.hasEnded.Load(), nil
}

// BufferUntil is Buffer, but stops waiting for the body at a deadline. That is not an error.
// The zero time means no deadline.
func (x *Exchange) BufferUntil(limit int, deadline time.Time) (isWhole bool, err error) {
	x.body.bufferUntil = deadline
	isWhole, err = x.Buffer(limit)
	x.body.bufferUntil = time.Time{}
	if err == errBufferedEnough {
		return false, nil
	}
	return isWhole, err
}

// BufferAll reads the whole body into x.Body, and returns the response to an error.
func (x *Exchange) BufferAll() error {
	limits := x.server.limits.Load()
	isWhole, err := x.Buffer(limits.BodyBytes)
	if err == nil && !isWhole {
		err = fasthttp.ErrBodyTooLarge
	}
	if err != nil {
		return ReadProblem(err, limits)
	}
	return nil
}

// HasTrailers reports whether header fields have followed a body that was read to its end.
func (x *Exchange) HasTrailers() bool { return x.body.chunks.HasTrailers }
