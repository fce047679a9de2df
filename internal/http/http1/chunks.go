package http1

import (
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
)

// ErrBadChunks means that a body does not have the chunked transfer coding that its head announces.
var ErrBadChunks = errors.New("invalid chunk size, chunk end or trailer")

const (
	// maxFraming limits the bytes of sizes, extensions and trailers, which no other limit counts.
	maxFraming = 16 << 10
	// framingPerChunk is how many such bytes a chunk may have in addition to its own size.
	framingPerChunk = 128
)

// Source is what a ChunkReader reads from, such as a bufio.Reader.
type Source interface {
	io.Reader
	io.ByteReader
}

// chunkState is what a ChunkReader expects next.
type chunkState uint8

const (
	wantSize chunkState = iota
	wantMoreSize
	wantExtension // after white space
	wantLineEnd   // in an extension, or in the value of a trailer
	wantLF
	wantData
	wantDataEnd
	wantTrailer
	wantColon
	wantNothing
	isInvalid
)

// ChunkReader decodes the chunked transfer coding (RFC 9112, section 7.1). It reads no byte beyond
// the body, returns data as soon as they have arrived, and can continue after a timeout of its source.
// Extensions and trailers are checked and discarded. The decoders of fasthttp and net/http reject
// some valid sizes, and fasthttp accepts a bare LF, behind which a request can hide.
type ChunkReader struct {
	From        Source
	HasTrailers bool

	state     chunkState
	afterLine chunkState // follows wantLF
	left      int        // bytes of the current chunk
	framing   int        // see maxFraming
}

// Read implements io.Reader. It returns io.EOF only at the end of a complete body.
func (r *ChunkReader) Read(p []byte) (int, error) {
	for r.state != wantData {
		switch r.state {
		case wantNothing:
			return 0, io.EOF
		case isInvalid:
			return 0, ErrBadChunks
		}
		c, err := r.From.ReadByte()
		if err != nil {
			return 0, unexpected(err)
		}
		r.state = r.next(c)
		r.framing++
		if r.framing > maxFraming {
			r.state = isInvalid
		}
	}
	n, err := r.From.Read(p[:min(len(p), r.left)])
	r.left -= n
	r.framing = max(0, r.framing-n)
	if r.left == 0 {
		r.state = wantDataEnd
		r.framing = max(0, r.framing-framingPerChunk)
	}
	return n, unexpected(err)
}

// unexpected turns io.EOF into io.ErrUnexpectedEOF.
func unexpected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// next returns the state after a byte that is not data.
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
		r.afterLine = wantNothing
		return wantLF
	case (state == wantTrailer || state == wantColon) && isToken(c):
		r.HasTrailers = true
		return wantColon
	case state == wantColon && c == ':':
		return wantLineEnd // afterLine is still wantTrailer
	}
	return isInvalid
}

// nextInSize is next for the size of a chunk, and the white space behind it.
func (r *ChunkReader) nextInSize(c byte) chunkState {
	digit := strings.IndexByte("0123456789abcdef", lower(c))
	if digit >= 0 && r.state != wantExtension && r.left <= math.MaxInt>>4 {
		r.left = r.left<<4 | digit
		return wantMoreSize
	}
	r.afterLine = wantData
	if r.left == 0 {
		r.afterLine = wantTrailer
	}
	switch {
	case r.state == wantSize: // the size has no digit
	case c == ' ' || c == '\t':
		return wantExtension
	case c == ';':
		return wantLineEnd
	case c == '\r':
		return wantLF
	}
	return isInvalid
}

// ChunkWriter sends each Write immediately as a chunk.
type ChunkWriter struct {
	To    io.Writer
	chunk []byte
}

// Write implements io.Writer.
func (w *ChunkWriter) Write(p []byte) (int, error) {
	if len(p) == 0 { // an empty chunk would end the body
		return 0, nil
	}
	w.chunk = fmt.Appendf(w.chunk[:0], "%x\r\n", len(p))
	w.chunk = append(w.chunk, p...)
	w.chunk = append(w.chunk, "\r\n"...)
	if _, err := w.To.Write(w.chunk); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Close sends the end of the body.
func (w *ChunkWriter) Close() error {
	_, err := io.WriteString(w.To, "0\r\n\r\n")
	return err
}

// IsControl reports whether c is a control character, which no line of a message may have.
func IsControl(c rune) bool { return (c < ' ' && c != '\t') || c == 0x7f }

// isToken reports whether c may be in the name of a field (RFC 9110, section 5.6.2).
func isToken(c byte) bool {
	return c > ' ' && c < 0x7f && strings.IndexByte(`"(),/:;<=>?@[\]{}`, c) < 0
}
