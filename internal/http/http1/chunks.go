package http1

import (
	"errors"
	"io"
	"math"
	"strconv"
	"strings"
	"sync"
)

// ErrBadChunks is returned when a chunked body is malformed.
var ErrBadChunks = errors.New("invalid chunk size, chunk end or trailer")

const (
	// maxOverhead limits the bytes spent on chunk sizes, extensions and trailers, which no other
	// limit covers.
	maxOverhead = 16 << 10
	// overheadPerChunk is credited back for each chunk, along with the size of its data, so that
	// large bodies do not reach maxOverhead.
	overheadPerChunk = 128

	// directReadBytes is the size from which data bypasses the source's buffer. The rest of a smaller chunk
	// is probably followed by others, which should be returned with it.
	directReadBytes = 4 << 10
)

// Source is the input to a ChunkReader, typically a bufio.Reader.
type Source interface {
	io.Reader
	Buffered() int // how many bytes can be read without waiting
	Peek(n int) ([]byte, error)
	Discard(n int) (int, error)
}

// chunkState identifies the part of the encoding that a ChunkReader expects next.
type chunkState uint8

const (
	wantSize chunkState = iota
	wantMoreSize
	wantExtension // after whitespace following the size
	wantLineEnd   // inside an extension or a trailer value
	wantLF
	wantData
	wantDataEnd
	wantTrailer
	wantColon
	finished
	invalid
)

// ChunkReader decodes the chunked transfer coding (RFC 9112, section 7.1). It never reads past the
// end of the body, returns data as soon as it arrives, and can resume after a read timeout.
// Extensions and trailers are validated and discarded.
//
// We don't use the decoders in fasthttp and net/http because both reject some valid sizes, and
// fasthttp's accepts a bare LF, which allows request smuggling.
type ChunkReader struct {
	From        Source
	HasTrailers bool

	state     chunkState
	afterLine chunkState // state to enter after wantLF
	remaining int        // unread bytes in the current chunk
	overhead  int        // bytes counted against maxOverhead
}

// Read implements io.Reader. It returns io.EOF only at the end of a complete body. It joins the chunks
// that have already arrived, so that a proxy can forward them in one write, but never waits once it has data.
func (r *ChunkReader) Read(p []byte) (total int, err error) {
	for total < len(p) && err == nil {
		switch {
		case r.state == finished:
			return total, io.EOF
		case r.state == invalid:
			return total, ErrBadChunks
		case r.From.Buffered() > 0:
			total += r.decodeBuffered(p[total:])
		case total > 0:
			return total, nil
		case r.state == wantData && min(len(p), r.remaining) >= directReadBytes:
			total, err = r.From.Read(p[:min(len(p), r.remaining)])
			r.countData(total)
		default:
			_, err = r.From.Peek(1)
		}
	}
	return total, noEOF(err)
}

// decodeBuffered decodes buffered input until it runs out, p is full or the body ends.
func (r *ChunkReader) decodeBuffered(p []byte) (total int) {
	in, _ := r.From.Peek(r.From.Buffered()) // cannot fail
	used := 0
	for used < len(in) && total < len(p) && r.state < finished {
		if r.state == wantData {
			n := copy(p[total:], in[used:][:min(len(in)-used, r.remaining)])
			r.countData(n)
			used += n
			total += n
			used += r.skipBoundary(in[used:])
			continue
		}

		r.state = r.next(in[used])
		used++
		r.overhead++
		if r.overhead > maxOverhead {
			r.state = invalid
		}
	}

	_, _ = r.From.Discard(used) // cannot fail
	return total
}

// skipBoundary consumes the usual framing between two small chunks in one step, and returns its length.
// That is CRLF, a size of up to four digits, and CRLF. For anything else, it returns 0 and leaves the
// decision to next.
func (r *ChunkReader) skipBoundary(in []byte) int {
	const longest = len("\r\nffff\r\n")
	if r.state != wantDataEnd || len(in) < longest || string(in[:2]) != "\r\n" {
		return 0
	}

	size, end := 0, 2
	for ; end < longest-2; end++ {
		digit := hexDigit(in[end])
		if digit < 0 {
			break
		}
		size = size<<4 | digit
	}
	if size == 0 || string(in[end:end+2]) != "\r\n" {
		return 0
	}

	r.state, r.remaining = wantData, size
	r.overhead += end + 2 // stays within maxOverhead, since countData has just credited more
	return end + 2
}

// countData records that n bytes of the current chunk have been read.
func (r *ChunkReader) countData(n int) {
	r.remaining -= n
	r.overhead = max(0, r.overhead-n)
	if r.remaining == 0 {
		r.state = wantDataEnd
		r.overhead = max(0, r.overhead-overheadPerChunk)
	}
}

// noEOF converts io.EOF to io.ErrUnexpectedEOF.
func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// next consumes the framing byte c and returns the new state.
func (r *ChunkReader) next(c byte) chunkState {
	switch state := r.state; {
	case state <= wantExtension:
		return r.nextInSize(c)
	case state == wantLF && c == '\n':
		return r.afterLine
	case state == wantLineEnd && c == '\r':
		return wantLF
	case state == wantLineEnd && !IsControl(rune(c)):
		return wantLineEnd
	case state == wantDataEnd && c == '\r':
		r.afterLine = wantSize
		return wantLF
	case state == wantTrailer && c == '\r':
		r.afterLine = finished
		return wantLF
	case (state == wantTrailer || state == wantColon) && isToken(c):
		r.HasTrailers = true
		return wantColon
	case state == wantColon && c == ':':
		return wantLineEnd // afterLine is still wantTrailer
	}
	return invalid
}

// nextInSize is the part of next that parses the chunk size and any trailing whitespace.
func (r *ChunkReader) nextInSize(c byte) chunkState {
	digit := hexDigit(c)
	if digit >= 0 && r.state != wantExtension && r.remaining <= math.MaxInt>>4 {
		r.remaining = r.remaining<<4 | digit
		return wantMoreSize
	}

	r.afterLine = wantData
	if r.remaining == 0 {
		r.afterLine = wantTrailer
	}

	switch {
	case r.state == wantSize: // at least one digit is required
	case c == ' ' || c == '\t':
		return wantExtension
	case c == ';':
		return wantLineEnd
	case c == '\r':
		return wantLF
	}
	return invalid
}

// hexDigit returns the value of c, or -1 if it is not a hexadecimal digit.
func hexDigit(c byte) int {
	switch c = toLower(c); {
	case c >= '0' && c <= '9':
		return int(c - '0')
	case c >= 'a' && c <= 'f':
		return int(c-'a') + 10
	}
	return -1
}

// ChunkWriter encodes a chunked body. Each Write is sent immediately as one chunk.
type ChunkWriter struct {
	To io.Writer
}

// chunkBufferPool spares a quiet stream from holding a buffer as large as its largest chunk.
var chunkBufferPool = sync.Pool{New: func() any { return new([]byte) }}

// Write implements io.Writer.
func (w *ChunkWriter) Write(p []byte) (int, error) {
	if len(p) == 0 { // an empty chunk would terminate the body
		return 0, nil
	}

	buf := chunkBufferPool.Get().(*[]byte)
	defer chunkBufferPool.Put(buf)

	chunk := strconv.AppendInt((*buf)[:0], int64(len(p)), 16)
	chunk = append(chunk, "\r\n"...)
	chunk = append(chunk, p...)
	*buf = append(chunk, "\r\n"...)
	if _, err := w.To.Write(*buf); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Close terminates the body by writing the final, empty chunk.
func (w *ChunkWriter) Close() error {
	_, err := io.WriteString(w.To, "0\r\n\r\n")
	return err
}

// IsControl reports whether c is a control character other than tab. These are not allowed within a
// header line.
func IsControl(c rune) bool { return (c < ' ' && c != '\t') || c == 0x7f }

// isToken reports whether c is valid in a header name (RFC 9110, section 5.6.2).
func isToken(c byte) bool {
	return c > ' ' && c < 0x7f && strings.IndexByte(`"(),/:;<=>?@[\]{}`, c) < 0
}
