package kvbinary

import (
	"bufio"
	"encoding/binary"
	"io"
	"math"
	"strings"
	"sync"
	"time"
)

// MaxPartialValue is the size of the largest value that a partial read returns. On a slow link, larger
// ones each need a connection of their own to get their share of it.
const MaxPartialValue = 32 << 10

// KeyOverhead is the most bytes that AppendKeys adds to each key.
const KeyOverhead = maxLengthBytes

// AppendKeys appends the body of a request to POST /kv/get.
func AppendKeys[T Bytes](b []byte, keys []T) []byte {
	b = appendLength(b, len(keys))
	for _, key := range keys {
		b = appendBytes(b, key)
	}
	return b
}

// ParseKeys is the inverse of AppendKeys. The result aliases body.
func ParseKeys(body []byte, maxKeys int) ([][]byte, error) {
	p := parser{size: len(body), rest: body}
	keys := make([][]byte, p.count("keys", maxKeys))
	for i := range keys {
		keys[i] = p.bytes()
	}

	if err := p.end(); err != nil {
		return nil, err
	}
	return keys, nil
}

// A Header starts a page, which is the response to POST /kv/get or GET /kv.
type Header struct {
	Items         int // the number of items that follow
	Cursor, Since string
	More          bool

	// Fit is only set for a partial read. It estimates how many keys with values like these can be
	// requested together without any being omitted, or is zero if there is nothing to go by.
	Fit int
}

// Append appends the start of a page. It must be followed by h.Items calls to AppendItem.
func (h *Header) Append(b []byte) []byte {
	b = appendLength(b, h.Items)
	b = appendBytes(b, h.Cursor)
	b = appendBytes(b, h.Since)
	b = appendFlags(b, h.More)
	return appendLength(b, h.Fit)
}

// An Item is an element of a page.
type Item[T Bytes] struct {
	Key    string
	Value  T
	ETag   uint64        // zero if the key does not exist
	Writes uint64        // writes to the key since it was created
	TTL    time.Duration // the time remaining; zero if the key does not expire
	Queued bool          // the key does not exist, but clients are queued to create it
}

// ItemOverhead is the most bytes that an item takes besides its key and value.
const ItemOverhead = 1 + 2*maxLengthBytes + 3*binary.MaxVarintLen64

// AppendItem appends an element of a page.
func AppendItem[T Bytes](b []byte, it Item[T]) []byte {
	b = appendBytes(b, it.Key)
	b = appendFlags(b, it.Queued)
	b = binary.AppendUvarint(b, it.ETag)
	b = binary.AppendUvarint(b, it.Writes)
	b = binary.AppendVarint(b, int64(it.TTL))
	return appendBytes(b, it.Value)
}

var bufferPool = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, 64<<10) }}

// ReadPage decodes a page, and calls visit as soon as each item has arrived. The last call waits for
// the end of r, so that a connection is ready for reuse by then. Items share no memory.
//
// If there is an error, the items that were visited are still complete.
func ReadPage(r io.Reader, visit func(Item[string])) (h Header, err error) {
	s := stream{Reader: bufferPool.Get().(*bufio.Reader)}
	s.Reset(r)
	defer func() {
		s.Reset(nil)
		bufferPool.Put(s.Reader)
	}()

	h = Header{Items: s.length(), Cursor: s.text(), Since: s.text(), More: s.number()&1 != 0, Fit: s.length()}
	if h.Items == 0 {
		s.end()
	}

	for remaining := h.Items; remaining > 0; remaining-- {
		it := Item[string]{Key: s.text(), Queued: s.number()&1 != 0, ETag: s.number(), Writes: s.number()}
		it.TTL = time.Duration(unzigzag(s.number()))
		it.Value = s.text()
		if remaining == 1 {
			s.end()
		}
		if s.err != nil {
			break
		}
		visit(it)
	}

	if s.err == io.EOF {
		return h, ErrMalformed
	}
	return h, s.err
}

// A stream is like a parser, but decodes a message while it is arriving.
type stream struct {
	*bufio.Reader
	err error
}

func (s *stream) number() (n uint64) {
	if s.err == nil {
		n, s.err = binary.ReadUvarint(s.Reader)
	}
	return n
}

func (s *stream) length() int {
	n := s.number()
	if s.err == nil && n > math.MaxInt32 {
		s.err = ErrMalformed
	}
	if s.err != nil {
		return 0
	}
	return int(n)
}

// maxReserved limits the memory that a string gets on the strength of its declared length.
const maxReserved = 2 << 20

func (s *stream) text() string {
	length := s.length()
	var text strings.Builder
	text.Grow(min(length, maxReserved))

	for text.Len() < length {
		if _, s.err = s.Peek(1); s.err != nil {
			return ""
		}
		part, _ := s.Peek(min(length-text.Len(), s.Buffered())) // cannot fail
		text.Write(part)
		_, _ = s.Discard(len(part))
	}
	return text.String()
}

func (s *stream) end() {
	if s.err != nil {
		return
	}
	if _, err := s.ReadByte(); err == nil {
		s.err = ErrMalformed
	} else if err != io.EOF {
		s.err = err
	}
}
