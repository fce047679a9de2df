package httpserver

import (
	"bytes"
	"io"
	"sync"

	"github.com/dengine/dengine/internal/http1"
	"github.com/valyala/fasthttp"
)

// maxUncounted is the size up to which a body does not count for Limits.MemoryBytes.
const maxUncounted = 16 << 10

// firstBuffer is the memory with which Buffer begins. It is enough for most bodies.
type firstBuffer [4 << 10]byte

var firstBuffers = sync.Pool{New: func() any { return new(firstBuffer) }}

// bodyReader reads fasthttp's stream of a request body. That stream has no limit, and ends with
// io.EOF even if the client has left too early.
type bodyReader struct {
	exchange *Exchange
	total    int  // bytes that were read
	hasEnded bool // the whole body was read
	buffer   *firstBuffer
}

// Read implements io.Reader. It returns io.EOF only if the whole body has arrived.
func (b *bodyReader) Read(p []byte) (int, error) {
	if b.hasEnded {
		return 0, io.EOF
	}
	x := b.exchange
	n, err := x.ctx.RequestBodyStream().Read(p)
	b.total += n
	switch {
	case b.total > x.server.limits.Load().BodyBytes:
		return n, fasthttp.ErrBodyTooLarge
	case err != io.EOF:
		return n, err
	case b.total < x.Head.Length:
		return n, io.ErrUnexpectedEOF
	case !x.conn.client.SetBusy(): // until now, the connection counted as idle
		return 0, errEvicted
	}
	b.hasEnded = true
	if x.Head.Length == http1.Chunked {
		x.conn.chunksEndedAt = x.conn.reads
	}
	return n, io.EOF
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
	return io.MultiReader(bytes.NewReader(x.Body), &x.body)
}

// AbortBody makes the current read of Stream fail, and all later ones. The connection ends after
// the response. Any goroutine may call it.
func (x *Exchange) AbortBody() {
	x.conn.isAborted.Store(true)
	x.conn.socket.AbortReads()
}

// Buffer reads up to limit bytes of the body into x.Body, and reports whether that is the whole
// body. The memory counts for Limits.MemoryBytes as the body arrives. ReadProblem returns the
// response to an error.
func (x *Exchange) Buffer(limit int) (isWhole bool, err error) {
	if x.body.hasEnded || x.Head.Length > limit {
		return x.body.hasEnded, nil
	}
	maxSize := x.Head.Length
	if maxSize == http1.Chunked {
		maxSize = limit + 1 // one more byte shows that the body is too long
	}
	x.body.buffer = firstBuffers.Get().(*firstBuffer)
	x.Body = x.body.buffer[:0]
	for !x.body.hasEnded && len(x.Body) <= limit {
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
	return x.body.hasEnded, nil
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
func (x *Exchange) HasTrailers() bool {
	return x.Head.Length == http1.Chunked && len(x.ctx.Request.Header.PeekTrailerKeys()) > 0
}
