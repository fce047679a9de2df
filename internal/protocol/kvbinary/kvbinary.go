// Package kvbinary encodes and decodes the binary form of the key-value API, in which keys and values
// are prefixed with their length instead of being escaped. docs/reference/api.md specifies it.
//
// The package checks only that a message is well formed, and leaves its meaning to the nodes. The Go
// client imports it, so it must depend only on the standard library.
package kvbinary

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

// MediaType identifies the binary form in Content-Type and Accept.
const MediaType = "application/vnd.dengine.kv"

var (
	// ErrMalformed is returned for a message that is truncated, padded or otherwise invalid.
	ErrMalformed = errors.New("not a valid " + MediaType + " message")
	// ErrTooMany is returned for a message with more elements than the caller allows.
	ErrTooMany = errors.New("too many elements")
)

// Bytes is the type of a key or value. Clients have strings, and nodes have slices.
type Bytes interface{ string | []byte }

// maxLengthBytes is the size of the length of anything below 32 GiB.
const maxLengthBytes = 5

func appendLength(b []byte, n int) []byte { return binary.AppendUvarint(b, uint64(n)) }

func appendBytes[T Bytes](b []byte, data T) []byte {
	return append(appendLength(b, len(data)), data...)
}

// appendFlags appends a number with one bit for each flag, starting at the lowest.
func appendFlags(b []byte, flags ...bool) []byte {
	var bits byte
	for i, isSet := range flags {
		if isSet {
			bits |= 1 << i
		}
	}
	return append(b, bits)
}

// A parser decodes a message that is in memory. After an error, its methods return zero values.
type parser struct {
	size int // of the whole message
	rest []byte
	err  error
}

func (p *parser) fail(err error) {
	if p.err == nil {
		p.rest, p.err = nil, err
	}
}

// malformed fails with a reason and the offset of the next byte.
func (p *parser) malformed(format string, args ...any) {
	if p.err == nil {
		p.fail(fmt.Errorf("%w: at byte %d: %s", ErrMalformed, p.size-len(p.rest), fmt.Sprintf(format, args...)))
	}
}

func (p *parser) atMost(limit uint64) uint64 {
	n, size := binary.Uvarint(p.rest)
	switch {
	case size <= 0:
		p.malformed("want a number")
		return 0
	case n > limit:
		p.malformed("got %d, want at most %d", n, limit)
		return 0
	}
	p.rest = p.rest[size:]
	return n
}

func (p *parser) number() uint64 { return p.atMost(math.MaxUint64) }

func (p *parser) signed() int64 { return unzigzag(p.number()) }

// unzigzag converts a number that was written by binary.AppendVarint but read as unsigned.
func unzigzag(n uint64) int64 { return int64(n>>1) ^ -int64(n&1) }

// count returns the number of elements that follow. It is safe to allocate for them, because each
// takes at least one byte.
func (p *parser) count(name string, limit int) int {
	n := int(p.atMost(uint64(len(p.rest))))
	if n > limit {
		p.fail(fmt.Errorf("%w: at most %d %s", ErrTooMany, limit, name))
		return 0
	}
	return n
}

func (p *parser) bytes() []byte {
	n := p.number()
	if n > uint64(len(p.rest)) {
		p.malformed("want %d bytes, but only %d are left", n, len(p.rest))
		return nil
	}
	data := p.rest[:n:n]
	p.rest = p.rest[n:]
	return data
}

// end returns the first error, or ErrMalformed if the message continues.
func (p *parser) end() error {
	if len(p.rest) > 0 {
		p.malformed("want the end")
	}
	return p.err
}
